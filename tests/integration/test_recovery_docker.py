"""Real containers fail, and exactly the right ones restart.

Unit tests tell all policies and strategies apart.
"""

from datetime import datetime
from itertools import pairwise
from typing import Any

import pytest
from django.test import Client

from capabilities.services import ensure_user_identity
from deployments.models import Allocation, AllocationAttempt, Deployment
from deployments.rules import states
from deployments.rules.failures import describe_cause
from dmsweb.accounts.services import create_user
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.executors.base import Execution, ExecutionState

pytestmark = pytest.mark.django_db(transaction=True)
__all__ = ["site"]

# It serves, and does as it is told by a file.
LINE = """
trap exit TERM
mkdir -p /tmp/w; echo ok > /tmp/w/health; httpd -f -p 8080 -h /tmp/w &
while true; do
    if [ -e /tmp/eat ]; then x=aaaaaaaa; while true; do x=$x$x; done; fi
    sleep 0.2
done
"""
CHECK = {
    "type": "http",
    "endpoint": "/health",
    "port": 8080,
    "interval": "500ms",
    # Longer than it takes to run out of memory, or to answer on a busy machine: twice that long is ill.
    "timeout": "3s",
    "retries": 2,
    "start_period": "30s",
}
OFTEN = {"max": 20, "backoff": "100ms", "backoff_max": "100ms"}
SMALL = {"cpu": {"cores": 0.1}, "ram": {"size": "32MiB"}, "disk": {"size": "16MiB"}}
# How it fails: what is done inside, the cause, and a word of the sentence.
FAILURES = {
    "eats memory": ("touch /tmp/eat", "oom_killed", "killed for memory"),
    "is ill": ("rm /tmp/w/health", "unhealthy", "404"),
}


def serving(**more: Any) -> dict[str, Any]:
    return make_container("sh", "-c", LINE, healthcheck=CHECK, resources=SMALL, restart=OFTEN) | more


def chain(**more: Any) -> dict[str, Any]:
    return {
        "a": serving(**more),
        "b": serving(depends_on=["a"], **more),
        "c": serving(depends_on=["b"], **more),
    }


def by_policy(policy: str) -> dict[str, Any]:
    """The bystander has the same policy, on another ensemble node: policies act within one."""
    tree = chain(failure_recovery=policy) | {"by": serving(failure_recovery=policy)}
    nodes = {"here": {"allocations": ["a", "b", "c"]}, "there": {"allocations": ["by"]}}
    return {"allocations": tree, "nodes": nodes}


def rows_of(deployment: Deployment) -> dict[str, Allocation]:
    return {one.name: one for one in deployment.allocations.all()}


def attempt_of(one: Allocation, number: int) -> AllocationAttempt:
    return one.attempts.get(number=number)


def running(site: SteppedSite, deployment: Deployment) -> dict[str, Execution]:
    found = site.docker.list_executions(site.node.identity.did)
    return {
        one.allocation_id.rpartition(".")[2]: site.docker.inspect(one.execution_id)
        for one in found
        if one.deployment_id == deployment.pk
    }


def well(deployment: Deployment) -> bool:
    deployment.refresh_from_db()
    rows = rows_of(deployment).values()
    return deployment.status == states.RUNNING and all(
        one.status == "running" and one.health == "healthy" for one in rows
    )


def moment(value: datetime | None) -> datetime:
    assert value is not None
    return value


def in_order(
    before: dict[str, Allocation], again: dict[str, AllocationAttempt], began: dict[str, datetime]
) -> None:
    """The group was stopped from its end, and started from its beginning once all of it was down, each when the one
    before was healthy.
    """
    ends = {
        name: moment(attempt_of(one, one.attempt).ended_at) for name, one in before.items() if name in again
    }
    started = [began[name] for name in sorted(again)]
    assert all(first < second for first, second in pairwise(started)), started
    for first, second in pairwise(sorted(again)):
        told = again[first].allocation.events.filter(
            kind="health", data__health="healthy", at__gte=began[first]
        )
        assert moment(told.values_list("at", flat=True).first()) < began[second], (first, second)
    assert max(ends.values()) <= min(started), (ends, started)
    stopped = [ends[name] for name in sorted(again, reverse=True) if name != "b"]
    assert stopped == sorted(stopped), ends


@pytest.fixture
def owner(site: SteppedSite) -> Client:
    """Return the browser of the person who deploys here."""
    person = create_user("alice")
    site.owner = ensure_user_identity(person)
    client = Client()
    client.force_login(person)
    return client


def test_failed_allocation_and_its_dependent_restart_in_order_with_the_reason(
    site: SteppedSite, owner: Client
) -> None:
    expected = ("b", "c")
    deployment = site.deploy(**by_policy("rest_for_one"))
    site.until(lambda: well(deployment), "everything is healthy")
    for how, (script, cause, words) in FAILURES.items():
        before, ran = rows_of(deployment), running(site, deployment)
        site.docker.run_inside(before["b"].execution_id, ["sh", "-c", script], timeout_s=60, max_bytes=99)
        site.until(lambda: get_allocation(deployment, "b").attempt > before["b"].attempt, f"b {how}")  # noqa: B023
        site.until(lambda: well(deployment), f"everything is healthy again after b {how}")
        after, runs = rows_of(deployment), running(site, deployment)

        restarted = tuple(name for name in "abc" if after[name].attempt == before[name].attempt + 1)
        assert restarted == expected, how
        left = {name for name in after if name not in expected}
        assert {name: ran[name] for name in left} == {name: runs[name] for name in left}, how
        assert all(after[name].attempt == before[name].attempt for name in left)
        assert len(runs) == 4 and all(one.state is ExecutionState.RUNNING for one in runs.values())

        ended = attempt_of(before["b"], before["b"].attempt)
        assert (ended.cause, words in ended.detail) == (cause, True), ended.detail
        again = {name: attempt_of(after[name], after[name].attempt) for name in expected}
        assert again["b"].why.startswith(describe_cause(cause)), again["b"].why
        others = {name: one.why for name, one in again.items() if name != "b"}
        assert others == dict.fromkeys(others, f"with b: {describe_cause(cause)}")
        assert {attempt_of(before[name], before[name].attempt).cause for name in others} <= {"stopped"}
        in_order(before, again, {name: moment(one.started_at) for name, one in runs.items()})

    page = owner.get(f"/deployments/{deployment.pk}/details/").content.decode()
    attempts = owner.get(f"/api/v1/allocations/{after['b'].pk}/attempts/").json()["items"]
    causes = [cause for _, cause, _ in FAILURES.values()]
    assert [one["cause"] for one in reversed(attempts)] == [*causes, ""]
    for _, cause, words in FAILURES.values():
        told = deployment.events.filter(kind="recovery", allocation=after["b"], data__cause=cause)
        assert any("b will restart in 0.1 s: " in one.text for one in told), cause
        assert any(words in one.text for one in told), words
        assert words in page
