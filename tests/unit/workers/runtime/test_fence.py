"""A machine that is cut off ends what its site may have placed elsewhere by then, and nothing else."""

import threading
from pathlib import Path
from typing import Any

import pytest
from django.db import OperationalError
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.machines.loss import handle_node_heartbeat, record_lost_nodes
from deployments.models import Allocation
from node.models import Node
from node.workers.selectors import NODE_LOST_TIMEOUT
from tests.support.deployments import factories
from workers.executors.base import Cause, Execution, ExecutionState, ExecutorError
from workers.runner import reconciliation
from workers.runtime import fencing, heartbeat, lifecycle
from workers.runtime.fencing import Fence

pytestmark = pytest.mark.postgresql

LEASE_S = NUMBERS.job_lease_s


class Engine:
    """What an executor is asked for here: a list, and the ends that it was told."""

    name = "engine"

    def __init__(self, *allocations: str) -> None:
        self.running = {f"{name}-1": name for name in allocations}
        self.killed: dict[str, Cause] = {}
        self.removed: list[str] = []
        self.away = False

    def list_executions(self, node_did: str) -> list[Execution]:
        if self.away:
            raise ExecutorError(Cause.ENGINE_UNREACHABLE, "away", transient=True)
        return [
            Execution(key, name, "d", ExecutionState.EXITED if key in self.killed else ExecutionState.RUNNING)
            for key, name in self.running.items()
        ]

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        self.killed[execution_id] = cause

    def remove(self, execution_id: str) -> None:
        self.removed.append(execution_id)
        del self.running[execution_id]


def made(folder: Path, *engines: Any) -> Fence:
    return Fence(lambda: folder / "lease.json", lambda did: {str(n): one for n, one in enumerate(engines)})


def test_movable_executions_are_killed_when_the_lease_expires(tmp_path: Path) -> None:
    engine = Engine("moves", "stays")
    one = made(tmp_path, engine)
    assert one.kill_expired(1e9) == []
    one.record_heartbeat("did", 100.0, {"stays"})
    assert one.kill_expired(100.0 + LEASE_S) == []
    assert one.kill_expired(101.0 + LEASE_S) == ["moves-1"]
    assert engine.killed == {"moves-1": Cause.CUT_OFF}
    assert one.kill_expired(102.0 + LEASE_S) == []


def test_executions_started_after_the_last_lease_renewal_are_killed_too(tmp_path: Path) -> None:
    """Nobody can ask any more whether it stays: the site starts it again when it is heard of."""
    engine = Engine("stays")
    one = made(tmp_path, engine)
    one.record_heartbeat("did", 100.0, {"stays"})
    engine.running["new-1"] = "new"
    assert one.kill_expired(101.0 + LEASE_S) == ["new-1"]
    engine.running["late-1"] = "late"
    assert one.kill_expired(102.0 + LEASE_S) == ["late-1"]
    one.record_heartbeat("did", 103.0 + LEASE_S, {"stays"})
    engine.running["later-1"] = "later"
    assert one.kill_expired(104.0 + LEASE_S) == []


def test_unavailable_engine_does_not_stop_fencing_on_other_engines(tmp_path: Path) -> None:
    away, there = Engine("one"), Engine("two")
    away.away = True
    one = made(tmp_path, away, there)
    one.record_heartbeat("did", 100.0, ())
    assert one.kill_expired(101.0 + LEASE_S) == ["two-1"]


def test_lease_survives_a_worker_restart_but_not_leaving_the_site(tmp_path: Path) -> None:
    engine = Engine("moves", "stays")
    made(tmp_path, engine).record_heartbeat("did", 100.0, {"stays"})
    next_life = made(tmp_path, engine)
    next_life.restore_lease()
    assert next_life.kill_expired(101.0 + LEASE_S) == ["moves-1"]
    next_life.clear_lease()
    later = made(tmp_path, Engine("moves"))
    later.restore_lease()
    assert later.kill_expired(1e9) == []


def test_lease_from_an_earlier_boot_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made(tmp_path, Engine()).record_heartbeat("did", 100.0, ())
    monkeypatch.setattr(fencing, "BOOT", tmp_path / "another")
    (tmp_path / "another").write_text("another start")
    one = made(tmp_path, Engine("moves"))
    one.restore_lease()
    assert one.kill_expired(1e9) == []


@pytest.fixture
def further(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> tuple[Node, Engine]:
    """A further machine of a site as its own worker sees it."""
    host, node = factories.make_node(), factories.make_node()
    monkeypatch.setenv("DMS_NODE_ID", str(node.pk))
    monkeypatch.setenv("DMS_HOST_DID", host.identity.did)
    monkeypatch.delenv("DMS_RELEASE", raising=False)
    engine = Engine()
    monkeypatch.setattr(fencing, "FENCE", made(tmp_path, engine))
    monkeypatch.setattr(reconciliation, "get_executors", lambda did: {"engine": engine})
    return node, engine


@pytest.mark.django_db
def test_stale_executions_are_removed_before_the_first_heartbeat(
    further: tuple[Node, Engine], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, engine = further
    when: list[list[str]] = []

    def beat(*_: Any, **__: Any) -> bool:
        when.append(list(engine.removed))
        return False

    monkeypatch.setattr(heartbeat, "handle_node_heartbeat", beat)
    engine.running["stale-1"] = "stale"
    assert heartbeat.send_heartbeat(node, starting=True)
    assert when == [["stale-1"]]
    engine.running["known-2"] = "known"
    assert heartbeat.send_heartbeat(node)
    assert engine.removed == ["stale-1"]
    Node.objects.filter(pk=node.pk).update(lost_at=timezone.now())
    assert heartbeat.send_heartbeat(node)
    assert when[-1] == ["stale-1", "known-2"]


@pytest.mark.django_db
def test_executions_reassigned_during_reconnection_are_removed_too(
    further: tuple[Node, Engine], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, engine = further
    assert heartbeat.send_heartbeat(node, starting=True)
    Node.objects.filter(pk=node.pk).update(last_seen_at=timezone.now() - NODE_LOST_TIMEOUT * 2)
    assert record_lost_nodes(timezone.now())
    real = handle_node_heartbeat

    def beat(*args: Any, **more: Any) -> bool:
        engine.running["taken-1"] = "taken"
        return real(*args, **more)

    monkeypatch.setattr(heartbeat, "handle_node_heartbeat", beat)
    assert heartbeat.send_heartbeat(node)
    assert engine.removed == ["taken-1"]


@pytest.mark.django_db
def test_worker_started_during_a_site_outage_waits_and_enforces_the_lease(
    further: tuple[Node, Engine], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, engine = further
    fencing.FENCE.record_heartbeat(node.identity.did, fencing.read_boot_clock_s() - LEASE_S - 1, ())
    engine.running["moves-1"] = "moves"
    tries = iter([OperationalError("no route"), OperationalError("no route"), None])

    def local_node() -> Node:
        if (fault := next(tries)) is not None:
            raise fault
        return node

    monkeypatch.setattr(lifecycle, "FENCE", fencing.FENCE)
    monkeypatch.setattr(lifecycle, "_load_node_by_key", local_node)
    monkeypatch.setattr(lifecycle, "close_old_connections", lambda: None)
    monkeypatch.setattr(lifecycle, "STOPPING", threading.Event())
    assert lifecycle.load_own_node() == node
    assert engine.killed == {"moves-1": Cause.CUT_OFF}
    assert not Allocation.objects.exists()


@pytest.mark.django_db
def test_worker_of_another_release_is_marked_offline_before_it_reports_the_mismatch(
    further: tuple[Node, Engine], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    node, _ = further
    said: list[bool] = []

    class Noted(type(tmp_path)):  # type: ignore[misc]  # a path as this machine has them
        def write_text(self, *_: Any, **__: Any) -> int:
            said.append(Node.objects.filter(pk=node.pk, left_at=None).exists())
            return 0

    monkeypatch.setattr(heartbeat, "describe_release_mismatch", lambda _: "the site runs another release")
    monkeypatch.setattr(heartbeat, "Path", Noted)
    monkeypatch.setenv(heartbeat.REFUSED_VARIABLE, str(tmp_path / "refused"))
    Node.objects.filter(pk=node.pk).update(left_at=None)
    assert not heartbeat.send_heartbeat(node)
    assert said == [False]


def test_the_job_of_another_site_ends_at_its_own_deadline_also_after_a_restart(tmp_path: Path) -> None:
    engine = Engine("guest", "own")
    before = made(tmp_path, engine)
    before.set_deadlines("did", {"guest": 105.0})
    before.record_heartbeat("did", 100.0, {"guest"})
    fence = made(tmp_path, engine)
    fence.restore_lease()
    assert fence.kill_expired(105.0) == []
    assert fence.kill_expired(106.0) == ["guest-1"]
