"""A pause of lending refuses the new work of other sites, and nothing else."""

from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.lending.selectors import sum_lent_core_hours
from deployments.lending.services import pause_lending, resume_lending
from deployments.models import Bid, UsageHour
from deployments.rules import states
from deployments.rules.reasons import can_waiting_help
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.deployments.provider_fixtures import node, other, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.django_db


def pause(*, paused: bool = True) -> None:
    (pause_lending if paused else resume_lending)(Node.objects.get().identity, datetime.now(UTC))


@pytest.fixture
def guest(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue("site")


def test_paused_site_refuses_bids_with_a_temporary_reason(guest: FakeOrchestrator) -> None:
    pause()
    guest.bid(1, "one")
    refused = Bid.objects.get()
    assert [one["check"] for one in refused.reasons] == ["lending"]
    assert can_waiting_help(["n"], refused.reasons)
    pause(paused=False)
    guest.run("one", number=2)
    assert guest.row("one", 2).status == "running"


def test_a_bid_from_before_the_pause_is_withdrawn(guest: FakeOrchestrator) -> None:
    guest.bid(1, "one")
    pause()
    with pytest.raises(Refusal, match="paused lending"):
        guest.wish("hold", "one").send()


def test_pause_keeps_running_work_and_refuses_restarts(guest: FakeOrchestrator) -> None:
    guest.run("one", "two")
    guest.stop("one")
    pause()
    guest.start("one")
    assert "paused lending" in guest.row("one").detail
    assert (guest.row("two").status, guest.row("two").stopping) == ("running", False)
    guest.start("two")
    factories.report_ended(guest.row("two"), "stopped", None)
    deployment_advance(guest.key)
    assert guest.row("two").status == "pending"


def test_pause_does_not_affect_local_users(guest: FakeOrchestrator) -> None:
    pause()
    own = factories.submit_ensemble(
        guest.node, factories.make_owner(), factories.make_ensemble({"own": factories.make_allocation()})
    )
    assert deployment_advance(own.pk) == states.PROVISIONING


def test_only_hours_used_by_other_sites_count_as_lent(guest: FakeOrchestrator) -> None:
    now, own = datetime(2026, 3, 10, 12, tzinfo=UTC), factories.make_owner()
    held: list[tuple[Identity, int]] = [(guest.site, 0), (guest.site, 2), (guest.site, 3), (own, 0)]
    for number, (owner, ago) in enumerate(held):
        hour = now - timedelta(days=ago)
        UsageHour.objects.create(
            hour=hour, deployment_key=str(number), node=guest.node, owner=owner, cpu_held_ms=7_200_000
        )
    by_day, by_site = sum_lent_core_hours(now, 3)
    assert by_day == {date(2026, 3, 8): 2, date(2026, 3, 9): 0, date(2026, 3, 10): 2}
    assert by_site == {"orchestrator": 4}


def test_lender_shows_the_commit_of_the_version_that_it_runs(guest: FakeOrchestrator) -> None:
    guest.tree["metadata"] = {"git_commit": "a" * 40, "git_changes": "false"}
    guest.run("one")
    guest.tree["metadata"]["git_changes"] = "true"
    guest.run("two", number=2)
    assert guest.job.metadata["git_changes"] == "true"
