"""Stops all that runs or would start for a guest account whose agreement has ended."""

from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.selectors import get_site_identity
from deployments.addresses.publishing import delete_publications
from deployments.arrays.services import cancel_array
from deployments.guests.statements import GuestAgreementEnded
from deployments.models import EXPECTED_TO_RUN, IN_SERVICE, Deployment
from deployments.rules.states import ArrayState
from deployments.schedules.services import set_schedule_paused
from deployments.services.stop import request_deployment_stop
from deployments.sharing.teams import broadcast_rights_change
from node.guests.agreement_selectors import query_guest_agreements
from node.guests.agreements import end_expired_agreements
from node.models import GuestAgreement
from node.selectors import get_own_site_name


@transaction.atomic
def stop_guest_work(*, agreement: GuestAgreement, now: datetime, **_: object) -> None:
    """Stop a guest's running, waiting and scheduled work, and close all access to it.

    This receives `guest_agreement_ended`. Results and logs stay.
    """
    guest = agreement.identity
    has_expired = agreement.ended_at == agreement.expires_at
    reason = GuestAgreementEnded(str(guest), get_own_site_name(), has_expired=has_expired)
    # Schedules and arrays are locked before their deployments everywhere. The hours of a service end with it.
    for schedule in guest.schedules.filter(service=None, paused=False):
        set_schedule_paused(schedule, now, paused=True)
    for array in guest.arrays.filter(state=ArrayState.RUNNING, stopping=False):
        cancel_array(array, by=get_site_identity(), reason=reason)
    for deployment in guest.deployments.filter(EXPECTED_TO_RUN).order_by("pk"):
        request_deployment_stop(deployment, reason, failed=True)
    delete_publications(guest.deployments.only("pk", "owner"))
    broadcast_rights_change(Identity.objects.filter(pk=guest.pk))


def enforce_guest_agreements(now: datetime) -> None:
    """End the agreements that have expired, and stop work that was being submitted while its agreement ended."""
    end_expired_agreements(now)
    owners = Deployment.objects.filter(IN_SERVICE).values("owner")
    for agreement in query_guest_agreements().filter(ended_at__isnull=False, identity__in=owners):
        stop_guest_work(agreement=agreement, now=now)
