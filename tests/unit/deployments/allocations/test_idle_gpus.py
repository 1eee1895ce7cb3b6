"""GPUs that nobody uses: a notice after an hour, and the end that the node's owner wants, if there is one."""

from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from deployments.allocations.rules.usage import (
    GpuIdleness,
    IdleGpuAction,
    IdleGpuNotice,
    choose_idle_action,
    measure_gpu_idleness,
)
from deployments.allocations.services.usage import check_idle_gpus
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, DeploymentEvent
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.usage import MINUTE, replace_gpu_samples

NOW = timezone.now()


def looks(*loads: float | None) -> list[tuple[datetime, list[dict[str, float | None]]]]:
    return [(NOW + MINUTE * number, [{"busy_percent": load}]) for number, load in enumerate(loads)]


@pytest.mark.parametrize(
    ("loads", "since", "used"),
    [
        ((0, 1, 0), 0, False),
        ((90, 1, 0), 1, True),
        ((0, 0, 50), None, True),
        ((0, None, 0), 2, True),  # slices do not report their load
        ((), None, False),
    ],
)
def test_gpu_idle_start_is_computed_from_load_samples(
    loads: tuple[float | None, ...], since: int | None, used: bool
) -> None:
    expected = None if since is None else NOW + MINUTE * since
    assert measure_gpu_idleness(looks(*loads), below_percent=2, gap_s=120) == GpuIdleness(expected, used)


def test_gap_in_samples_restarts_the_idle_period() -> None:
    first, second, third = looks(0, 0, 0)
    late = (third[0] + 10 * MINUTE, third[1])
    assert measure_gpu_idleness([first, second, late], below_percent=2, gap_s=120).since == late[0]


def test_idle_gpu_holder_is_stopped_only_after_a_notice_announced_it() -> None:
    def due(told: IdleGpuNotice | None, idle_minutes: int = 90, hours: float = 2) -> IdleGpuAction:
        found = GpuIdleness(NOW - MINUTE * idle_minutes, used=idle_minutes < 60)
        return choose_idle_action(found, told, NOW, idle_s=3_600, end_after_h=hours)

    early, late = NOW - 30 * MINUTE, NOW - 121 * MINUTE
    assert due(None, 30) is IdleGpuAction.NOTHING
    assert due(None) is IdleGpuAction.WARN
    assert due(IdleGpuNotice(early, end_after_h=2)) is IdleGpuAction.NOTHING
    assert due(IdleGpuNotice(late, end_after_h=2)) is IdleGpuAction.END
    assert due(IdleGpuNotice(late), hours=0) is IdleGpuAction.NOTHING
    assert due(IdleGpuNotice(late)) is IdleGpuAction.WARN, "the owner has changed the rule since"
    assert due(IdleGpuNotice(early, end_after_h=2), 30) is IdleGpuAction.IN_USE
    assert due(IdleGpuNotice(early, in_use=True)) is IdleGpuAction.WARN


@pytest.mark.django_db
def test_idle_gpu_warns_then_applies_the_owners_rule_unless_used_again() -> None:
    node = factories.make_node()
    tree = factories.make_ensemble({"a": factories.make_allocation("service")})
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    assert factories.started(row)
    row.refresh_from_db()
    now = timezone.now()
    Allocation.objects.filter(pk=row.pk).update(started_at=now - 90 * MINUTE)

    def notices() -> list[str]:
        return list(
            DeploymentEvent.objects.filter(kind="notice").order_by("pk").values_list("text", flat=True)
        )

    replace_gpu_samples(row, now, 80.0)
    assert (check_idle_gpus(node, now), notices()) == ([], [])
    replace_gpu_samples(row, now, 0.0)
    assert check_idle_gpus(node, now) == check_idle_gpus(node, now) == []
    (first,) = notices()
    assert "a holds GPU 0 and has not used it for 1 h" in first and "./dms stop" in first

    Node.objects.filter(pk=node.pk).update(preferences={"idle_gpus": 2.0})
    assert check_idle_gpus(node, now) == []
    assert "lets it end in 2 h unless it computes by then" in notices()[-1]
    later = now + timedelta(hours=2, minutes=1)
    replace_gpu_samples(row, later, 50.0)
    assert check_idle_gpus(node, later) == []
    assert notices()[-1] == "a uses its GPUs again"

    replace_gpu_samples(row, later, 0.0)
    assert check_idle_gpus(node, later) == []
    assert len(notices()) == 4
    # The notice was written now, so two hours later it is over.
    end = timezone.now() + timedelta(hours=2, minutes=1)
    replace_gpu_samples(row, end, 0.0)
    ((executor, execution_id, reason),) = check_idle_gpus(node, end)
    assert (executor, execution_id) == ("process", row.execution_id)
    assert reason == "it left its GPUs idle, and the notice of 2 h is over"

    # The site of another machine applies its owner's rule, and this one only writes the notice.
    Node.objects.filter(pk=node.pk).update(site="did:key:zother")
    DeploymentEvent.objects.filter(kind="notice").delete()
    host = factories.make_node()
    assert check_idle_gpus(host, end) == check_idle_gpus(host, end, remote=True) == []
    (only,) = notices()
    assert "./dms stop" in only
