"""What a provider does as it tells an orchestrator of a job: the other site is played, the job's rows are real."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Token
from capabilities.services import authorize, ensure_peer_identity
from deployments.models import Job
from deployments.rules.paths import build_ensemble_path
from tests.support.node.committed_job import ID, here, orchestrator
from tests.support.node.fake_site import FakeSite
from workers.tasks import sites

__all__ = ["here", "orchestrator"]

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def test_job_owner_can_read_logs_of_a_long_running_job(orchestrator: FakeSite) -> None:
    path = f"{build_ensemble_path(ID)}/allocation/logs"
    for _ in range(2):
        Token.objects.update(expires_at=timezone.now())
        assert not authorize(ensure_peer_identity(orchestrator.did), path).allowed
        Job.objects.update(next_at=timezone.now() - timedelta(seconds=1))
        sites.report_job_state(ID)
        assert authorize(ensure_peer_identity(orchestrator.did), path).allowed


@pytest.mark.parametrize("odd", ["x", {}, {"Wanted": True, "LeaseSeconds": "long"}])
def test_malformed_reply_confirms_the_job_without_changing_its_lease(
    orchestrator: FakeSite, odd: Any
) -> None:
    orchestrator.answer = lambda envelope: odd
    before = timezone.now()
    Job.objects.update(next_at=before, lease_s=20)
    sites.report_job_state(ID)
    job = Job.objects.get()
    assert (job.lease_s, job.confirmed_at > before, job.deployment.stopping) == (20, True, False)
