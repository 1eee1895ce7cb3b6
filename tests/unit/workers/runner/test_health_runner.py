"""The thread that checks in time: what is asked, when, and what is written. The executor is a stand-in here."""

from collections.abc import Callable
from typing import Any

import pytest
from django.conf import settings
from django.db import DatabaseError

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, DeploymentEvent
from node.outside import OUTSIDE
from tests.support.deployments import factories
from workers.executors.base import Cause, ExecutorError
from workers.runner.health import runner as module
from workers.runner.health.runner import HealthCheckRunner, HealthWakeup

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
CHECK = {"type": "command", "exec": ["check"], "interval": "10s", "retries": 2}


class Held:
    """Keeps the work until it is told to do it."""

    def __init__(self) -> None:
        self.work: list[Callable[[], object]] = []

    def __call__(self, name: str, work: Callable[[], object]) -> None:
        self.work.append(work)

    def do(self) -> int:
        work, self.work = self.work, []
        for one in work:
            one()
        return len(work)


class Engine:
    """Answers as it is told; remembers whom it killed."""

    def __init__(self) -> None:
        self.code = 0
        self.fault: ExecutorError | None = None
        self.killed: list[tuple[str, Cause]] = []

    def run_inside(self, execution_id: str, argv: Any, **how: Any) -> tuple[int, bytes]:
        if self.fault:
            raise self.fault
        return self.code, b"said"

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        self.killed.append((execution_id, cause))


class Bench:
    """A runner whose time and hands are in the test's own."""

    def __init__(self, count: int = 1, owners: int = 1, **check: str) -> None:
        self.now = 1000.0
        self.engine = Engine()
        self.hands = Held()
        self.wakeup = HealthWakeup()
        self.node = factories.make_node(
            cpu_centicores=100_000, ram_bytes=900 * factories.GIB, disk_bytes=9000 * factories.GIB
        )
        for number in range(owners):
            owner = factories.make_owner(f"owner{number}")
            tree = {
                f"a{index}": factories.make_allocation("service", healthcheck=CHECK | check)
                for index in range(count)
            }
            deployment = factories.submit_ensemble(self.node, owner, factories.make_ensemble(tree))
            deployment_advance(deployment.pk)
        for row in Allocation.objects.all():
            assert factories.started(row)
        self.renew()

    def renew(self) -> None:
        """Begin anew, as a restarted worker."""
        having: Any = {"process": self.engine}
        self.runner = HealthCheckRunner(
            self.node.pk, having, spawn=self.hands, wakeup=self.wakeup, clock=lambda: self.now
        )

    def turn(self, later_s: float = 0.0) -> int:
        """Let time pass and take a turn; return how many were asked."""
        self.now += later_s
        self.runner.dispatch_due_checks()
        return self.hands.do()

    @property
    def row(self) -> Allocation:
        return Allocation.objects.get()


def test_checks_run_at_their_interval_and_changes_are_stored() -> None:
    bench = Bench()
    assert (bench.row.health, bench.turn(), bench.row.health) == ("starting", 1, "healthy")
    assert bench.row.health_detail.startswith("exit code 0 after ")
    noted = bench.row.health_checked_at
    assert [bench.turn(later) for later in (1, 8.9, 0.2)] == [0, 0, 1]
    assert bench.row.health_checked_at == noted
    assert bench.turn(60) == 1
    assert bench.row.health_checked_at != noted
    assert DeploymentEvent.objects.filter(kind="health").count() == 1


def test_only_consecutive_failures_kill_the_allocation() -> None:
    bench = Bench()
    bench.turn()
    bench.engine.code = 1
    bench.turn(10)
    assert (bench.row.health, bench.row.health_failures, bench.engine.killed) == ("healthy", 1, [])
    bench.engine.code = 0
    bench.turn(10)
    assert bench.row.health_failures == 0
    bench.engine.code = 1
    bench.turn(10)
    bench.turn(10)
    row = bench.row
    assert (row.health, row.health_failures) == ("unhealthy", 2)
    assert bench.engine.killed == [(row.execution_id, Cause.UNHEALTHY)]
    bench.engine.code = 0
    bench.turn(10)
    assert bench.row.health == "healthy"
    assert DeploymentEvent.objects.filter(kind="health").last().text.startswith("a0 is healthy again")  # type: ignore[union-attr]


def test_kept_allocation_stays_unhealthy_until_a_check_passes() -> None:
    bench = Bench(on_unhealthy="keep")
    bench.engine.code = 1
    while bench.row.health != "unhealthy":
        assert bench.turn(10)
    assert bench.engine.killed == []
    bench.engine.code = 0
    bench.turn(10)
    assert (bench.row.health, Deployment.objects.get().status) == ("healthy", "Running")


def test_unreachable_engine_does_not_change_health() -> None:
    bench = Bench()
    bench.turn()
    bench.engine.fault = ExecutorError(Cause.ENGINE_UNREACHABLE, "no engine socket", transient=True)
    for _ in range(5):
        assert bench.turn(10) == 1
    assert (bench.row.health, bench.row.health_failures, bench.engine.killed) == ("healthy", 0, [])
    assert "no engine socket" in bench.row.health_detail


def test_failure_count_survives_worker_restart() -> None:
    bench = Bench()
    bench.turn()
    bench.engine.code = 1
    bench.turn(10)
    bench.renew()
    bench.turn()
    bench.turn(10)
    assert (bench.row.health, len(bench.engine.killed)) == ("unhealthy", 1)


@pytest.mark.parametrize(
    "changes", [{"desired": "stop"}, {"status": "stopped"}, {"attempt": 2, "status": "pending"}]
)
def test_stopping_allocation_is_neither_checked_nor_killed(changes: dict[str, Any]) -> None:
    bench = Bench()
    bench.turn()
    bench.engine.code = 1
    bench.turn(10)
    bench.now += 10
    bench.runner.dispatch_due_checks()  # the second failure is under way when its end is asked for
    Allocation.objects.update(**changes)
    bench.hands.do()
    assert bench.engine.killed == []
    assert bench.turn(10) == 0


def test_new_attempt_resets_health() -> None:
    bench = Bench()
    bench.turn()
    Allocation.objects.update(attempt=2, execution_id="second", status="pending")
    bench.turn(1)
    assert factories.started(bench.row)
    assert (bench.row.health, bench.row.health_checked_at) == ("starting", None)
    bench.wakeup.request_reload()
    assert bench.turn() == 1
    assert bench.row.health == "healthy"


def test_no_check_runs_while_the_database_is_unreadable(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    bench.turn()

    def fail(node_id: object) -> Any:
        raise DatabaseError("away")

    with monkeypatch.context() as patched:
        patched.setattr(module, "list_monitored_attempts", fail)
        for _ in range(3):
            with pytest.raises(DatabaseError):
                bench.turn(10)
    assert bench.hands.do() == 0
    assert bench.turn(10) == 1


def test_failed_health_write_is_retried_after_the_next_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench()

    def fail(*_: Any, **__: Any) -> bool:
        raise DatabaseError("away")

    with monkeypatch.context() as patched:
        patched.setattr(module, "record_health_result", fail)
        assert bench.turn() == 1
    assert bench.row.health == "starting"
    assert bench.turn(10) == 1
    assert bench.row.health == "healthy"


def test_one_owner_cannot_use_all_check_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)  # or the machine would need 15 GiB of free memory
    bench = Bench(count=30, owners=2)
    bench.runner.dispatch_due_checks()
    asked = len(bench.hands.work)
    assert asked == 2 * NUMBERS.health_checks_of_owner_at_once
    assert bench.hands.do() == asked
    assert bench.turn(0.5) == 60 - asked
    assert bench.turn() == 0


def test_idle_runner_sleeps_until_an_allocation_starts() -> None:
    bench = Bench()
    Allocation.objects.update(status=Allocation.Status.PENDING)
    assert bench.turn() == 0
    assert bench.runner.dispatch_due_checks() == NUMBERS.health_rows_idle_s
    Allocation.objects.update(status=Allocation.Status.RUNNING)
    assert bench.turn(5) == 0
    bench.wakeup.request_reload()
    assert bench.turn() == 1


def test_failures_during_the_pause_for_a_backup_do_not_count() -> None:
    bench = Bench()
    bench.turn()
    bench.engine.code = 1
    (mark := settings.DMS_HOME.path("work", "paused", bench.row.execution_id)).parent.mkdir(
        parents=True, exist_ok=True
    )
    mark.touch()
    try:
        assert [bench.turn(10) for _ in range(3)] == [1] * 3
    finally:
        mark.unlink()
    assert (bench.row.health, bench.row.health_failures, bench.engine.killed) == ("healthy", 0, [])
    bench.turn(10)
    assert bench.row.health_failures == 1
