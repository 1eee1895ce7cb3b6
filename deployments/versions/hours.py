"""Keeps the hours of a deployment equal to those of its wanted version. The topic `schedule` acts on them."""

from django.utils import timezone

from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, Schedule
from deployments.services.pause_marks import set_off_hours


def schedule_running_hours(deployment: Deployment, ensemble: Ensemble) -> None:
    """Store or delete the hours of a locked deployment, and make them due. A job follows its orchestrator instead."""
    if deployment.site or deployment.series or not ensemble.timing.hours:
        Schedule.objects.filter(service=deployment).delete()
        if deployment.off_hours_at:
            set_off_hours(deployment, None)
        return
    now = timezone.now()
    values = {
        "owner_id": deployment.owner_id,
        "name": deployment.name,
        "when": ensemble.timing.hours,
        "time_zone": ensemble.timing.time_zone or "UTC",
        "next_at": now,
        "reckoned_at": now,
        "agreed_limit": "",
    }
    Schedule.objects.update_or_create(service=deployment, defaults=values)
