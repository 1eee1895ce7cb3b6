"""Deployments whose samples and clock a test chooses."""

from datetime import timedelta

from django.utils import timezone

from deployments.models import Deployment
from deployments.sleep.rules import InstanceActivity
from deployments.sleep.services import refresh_and_list_idle, sleep_if_due
from tests.support.deployments.updates import run_until_settled

QUIET = InstanceActivity(0.5)


def check_for_idleness(row: Deployment, minutes: float, activity: InstanceActivity | None = QUIET) -> None:
    """Take the site's look for idle deployments so many minutes from now, and play what follows."""
    row.refresh_from_db()
    now = timezone.now() + timedelta(minutes=minutes)
    activities = {instance.pk: activity for instance in row.instances.all() if activity}
    for idle in refresh_and_list_idle([row], activities, now):
        sleep_if_due(idle, now)
    run_until_settled(row)


def fall_asleep(row: Deployment) -> Deployment:
    """Let days pass: a look notes the last use, the next one tells the owner, and the third one stops it."""
    for days in (1, 2, 3):
        check_for_idleness(row, days * 1_440)
    assert row.shown == "sleeping"
    Deployment.objects.filter(pk=row.pk).update(used_at=None)
    return row
