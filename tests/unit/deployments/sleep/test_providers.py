"""A provider hears when a deployment sleeps, and when that is over."""

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.selectors import get_site_identity
from deployments.engine.advance import deployment_advance
from deployments.remote.services.part_messages import find_due_part_message
from deployments.remote.services.parts import list_due_parts
from deployments.removal import services
from deployments.services.pause_marks import mark_asleep, set_off_hours
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.models import Peer
from tests.support.deployments.fake_provider import step_parts
from tests.support.deployments.remote_pair import pair
from tests.support.deployments.warnings import decline_command

__all__ = ["pair"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def put_to_sleep(pair, there):
    with transaction.atomic():
        request_deployment_stop(pair, StopRequested("alice"))
        mark_asleep(pair, timezone.now())
    deployment_advance(pair.pk)
    there.status = "Completed"
    step_parts(pair)
    assert (pair.parts.get().state, list(list_due_parts(timezone.now()))) == ("ended", [])


def test_provider_is_informed_when_a_sleeping_deployment_is_stopped(pair, there):
    put_to_sleep(pair, there)
    request_deployment_stop(pair, StopRequested("alice"))
    due = find_due_part_message(pair.parts.get(), timezone.now())
    assert due is not None and "Asleep" not in due.payload
    step_parts(pair)
    assert (pair.parts.get().state, list(list_due_parts(timezone.now()))) == ("ended", [])


def test_provider_is_informed_when_a_sleeping_deployment_without_containers_is_deleted(pair, there):
    put_to_sleep(pair, there)
    services.delete_ended_deployments([pair.pk], actor=pair.owner.did)
    due = find_due_part_message(pair.parts.get(), timezone.now())
    assert due is not None and "Asleep" not in due.payload


def test_giving_up_a_provider_warns_about_work_sleeping_there(pair, there):
    put_to_sleep(pair, there)
    for command in ("block", "end"):
        assert "can no longer use" in decline_command(
            get_site_identity(), f"node/peers/{command}", DID=Peer.objects.get().did
        )
    assert "has chosen" in decline_command(pair.owner, "node/deployment/consent/own", Only=True)


def test_provider_keeps_a_job_outside_its_hours(pair, there):
    with transaction.atomic():
        request_deployment_stop(pair, StopRequested("alice"))
        set_off_hours(pair, timezone.now())
    deployment_advance(pair.pk)
    pair.refresh_from_db()
    assert find_due_part_message(pair.parts.get(), timezone.now()).payload["Asleep"]
