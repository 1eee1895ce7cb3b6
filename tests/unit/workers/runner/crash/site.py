"""A site with its worker, broker, engine and clock in one thread: what happens to it, and what must hold of it."""

import copy
import json
import logging
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import pairwise
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance
from deployments.engine.apply import CLEAN_UP_TASK
from deployments.engine.bidding import PREPARE_NETWORK_TASK
from deployments.engine.freed_resources import RESOURCES_FREED_TASK, handle_freed_resources
from deployments.lifecycle.allocation.services.health import list_monitored_attempts, record_health_result
from deployments.lifecycle.allocation.services.names import ARRANGE_TASK
from deployments.lifecycle.allocation.services.wakeups import SYNC_TASK
from deployments.models import Allocation, Deployment
from deployments.operations.cleanup import removal
from deployments.rules import states
from deployments.services.stop import ADVANCE_TASK, request_deployment_stop
from deployments.statements.requests import StopRequested
from node.capability.rules.preferences import GUEST_HOURS, parse_preferences
from node.machine.rules.instances import to_public_allocation_id
from node.machine.services import ledger
from node.machine.services.kept_containers import REMOVE_UNWANTED
from node.models import Node
from tests.support.deployments import factories
from tests.support.runner import InlineRunner
from tests.unit.workers.runner.crash.engine import FakeEngine, Machine
from tests.unit.workers.runner.crash.points import Clock, Happened, Memory
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.runner import names, reconciliation

ENDED = "the engine's event"
QUIET_TURNS = 40
# No life lasts until then.
LATE_HOURS = {"zone": "UTC", "open": [{"from": "23:58", "to": "23:59"}]}
Message = tuple[str, tuple[Any, ...]]


@dataclass
class Told:
    """What was acknowledged to people, and what the test did to each deployment."""

    deployments: list[str] = field(default_factory=list)
    cancelling: set[str] = field(default_factory=set)  # also if a crash came before the answer
    cancelled: set[str] = field(default_factory=set)
    deleting: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)
    story: dict[str, frozenset[str]] = field(default_factory=lambda: defaultdict(frozenset))
    stopped: set[str] = field(default_factory=set)
    restarted: dict[str, int] = field(default_factory=dict)
    replaces: dict[str, str] = field(default_factory=dict)

    def copy(self) -> Told:
        """Return it as it is now."""
        return copy.deepcopy(self)


@dataclass(frozen=True)
class Moment:
    """Everything at one moment."""

    rows: bytes
    machine: Machine
    broker: tuple[Message, ...]
    told: Told
    at: Any


@dataclass(frozen=True)
class Point:
    """A moment just after something has become lasting, and what a process that is killed there leaves."""

    what: str
    moment: Moment
    look: tuple[str, ...]


class Swallowed(logging.Handler):
    """Collects what the product has caught and logged as an error: here every one of them is a fault.

    But for what other tests of this process have left: threads, and loops that asyncio complains of once they are
    collected, in whichever thread that happens.
    """

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []
        self._thread = threading.get_ident()

    def emit(self, record: logging.LogRecord) -> None:
        """Keep it."""
        if record.thread == self._thread and record.name != "asyncio":
            self.texts.append(self.format(record))


class Site:
    """One node. Each public verb of the first part is something that happens; `holds` and `settled` check."""

    def __init__(self, memory: Memory, happened: Happened, clock: Clock) -> None:
        self.memory, self.clock = memory, clock
        self.happened = happened
        self.engine = FakeEngine(
            happened, lambda key: self.send(ENDED, key), lambda deployment: self.tell(deployment, "fault")
        )
        self.broker: list[Message] = []
        self.told = Told()
        self.changes = 0
        self.moments: list[Point] | None = None
        self.statuses: dict[str, str] = {}
        self.swallowed = Swallowed()
        self.node: Node = factories.make_node()
        self.owner: Identity = factories.make_owner()
        # Names of deployments come from it: the same in every run.
        Node.objects.update(peer_id="peer")
        self.node.peer_id = "peer"
        self.runner = InlineRunner(self.node.pk)

    # What happens.

    def send(self, task: str, *args: Any) -> None:
        """Put a message into the broker."""
        self.broker.append((task, args))
        self.happened("a wake-up")

    def submit(self, tree: dict[str, Any], **asked: Any) -> None:
        """A person deploys something, and is told that it is accepted."""
        made = factories.submit_ensemble(self.node, self.owner, tree, deadline_s=80_000, **asked)
        self.told.deployments.append(made.pk)
        if Node.objects.filter(preferences__has_key=GUEST_HOURS).exists():
            self.tell(made.pk, "fault")

    def replace(self, old: Deployment, tree: dict[str, Any]) -> None:
        """A person deploys a new version of what runs."""
        self.tell(old.pk, "cancel")
        self.submit(tree, name=old.name, replace_same=True, queue=True)
        self.told.replaces[self.told.deployments[-1]] = old.pk

    def guests(self, *, welcome: bool) -> None:
        """The hours of guests begin or end. Everybody is one, so everything gets a new instance afterwards."""
        if not welcome:
            for key in self.told.deployments:
                self.tell(key, "fault")
        preferences = {} if welcome else parse_preferences({GUEST_HOURS: LATE_HOURS})[0]
        Node.objects.exclude(preferences=preferences).update(preferences=preferences)

    def deliver(self, place: int, *, doubled: bool = False) -> None:
        """The worker takes a message; doubled: the broker keeps it and gives it once more."""
        task, args = self.broker[place] if doubled else self.broker.pop(place)
        if task == SYNC_TASK:
            self.runner.retry(args)
            self.runner.sync()
        elif task == ENDED:
            self.runner.record_exits(args)
            self.runner.sync()
        elif task == REMOVE_UNWANTED:
            reconciliation.remove_orphaned_executions(self.node)
        elif task == ARRANGE_TASK:
            names.try_sync_names(*args)
        elif task == ADVANCE_TASK:
            self.runner.advance(args)
        elif task == RESOURCES_FREED_TASK:
            handle_freed_resources(Node.objects.select_related("identity").get(pk=self.node.pk))
        elif task == PREPARE_NETWORK_TASK:
            self._calls(lambda: self.engine.prepare_deployment(args[0]))
        elif task == removal.PURGE_TASK:
            removal.purge_deleted_deployments(lambda key: self.happened("files removed"))
        else:
            assert task == CLEAN_UP_TASK, task
            reconciliation.clean_up_deployments(self.node.identity.did, args)

    def _calls(self, call: Callable[[], None]) -> None:
        try:
            call()
        except ExecutorError:
            return  # as the task does: the sweep removes it later

    def sweep(self) -> None:
        """The worker takes up what waits."""
        self.node.refresh_from_db(fields=["preferences"])
        reconciliation.resume_pending_work(self.node, self.runner)

    def compare(self) -> None:
        """The worker compares rows with what runs, and takes lapsed promises back."""
        reconciliation.reconcile_executions(self.node, self.runner)
        ledger.delete_expired_reservations(timezone.now())

    def wait(self, seconds: float) -> None:
        """Time passes."""
        self.clock.at += timedelta(seconds=seconds)

    def cancel(self, key: str) -> None:
        """A person shuts a deployment down."""
        self.tell(key, "cancel")
        self.told.cancelling.add(key)
        request_deployment_stop(Deployment.objects.get(pk=key), StopRequested("alice"))
        self.told.cancelled.add(key)

    def by_hand(self, row: Allocation, verb: str) -> None:
        """A person stops or restarts one allocation, if the product allows it."""
        ask = (
            desired_state.request_allocation_stop
            if verb == "stop"
            else desired_state.request_allocation_restart
        )
        self.tell(row.deployment_id, "hand")
        if verb != "stop" and Deployment.objects.get(pk=row.deployment_id).status in states.TERMINAL:
            # That starts the whole deployment again.
            self.told.cancelling.discard(row.deployment_id)
            self.told.cancelled.discard(row.deployment_id)
            self.told.stopped -= {key for key in self.told.stopped if key.startswith(row.deployment_id)}
            pairs = self.told.replaces.items()
            self.told.replaces = {new: old for new, old in pairs if row.deployment_id not in (new, old)}
        elif verb != "stop" and row.status in states.ALLOCATION_TERMINAL:
            self.told.stopped.discard(row.pk)
        try:
            ask(row, actor="", name="alice")
        except Refusal:
            return
        if verb == "stop":
            self.told.stopped.add(row.pk)
        elif row.status == Allocation.Status.RUNNING:
            self.told.restarted[row.pk] = row.attempt

    def delete(self, key: str) -> None:
        """A person deletes what has ended."""
        self.told.deleting.add(key)
        if removal.delete_ended_deployments([key], actor=""):
            self.told.deleted.add(key)
        else:
            self.told.deleting.discard(key)

    def end(self, execution_id: str, cause: Cause, code: int | None) -> None:
        """An execution ends by itself, or is lost."""
        found = self.engine.machine.executions[execution_id]
        if cause is not Cause.COMPLETED or self._type(found.allocation_id) == "service":
            self.tell(found.deployment_id, "fault")
        if cause is Cause.GONE:
            del self.engine.machine.executions[execution_id]
            return
        self.engine.machine.end(execution_id, cause, code, timezone.now())
        self.send(ENDED, execution_id)

    def engine_restarts(self) -> None:
        """Everything that runs ends with its engine."""
        for found in self.engine.machine.alive():
            if found.state is ExecutionState.RUNNING:
                self.tell(found.deployment_id, "engine")
                self.engine.machine.end(found.execution_id, Cause.ENGINE_RESTARTED, 137, timezone.now())

    def answer(self, place: int, *, good: bool) -> None:
        """What has a health check answers, as the thread that asks them acts on it."""
        rows = list_monitored_attempts(self.node.pk)
        if not rows:
            return
        row = rows[place % len(rows)]
        state = "healthy" if good else "unhealthy"
        if not good:
            self.tell(row.deployment_id, "fault")
        goes_on = record_health_result(row, state=state, failures=0 if good else 3, detail="as answered")
        if goes_on and not good:
            self._calls(lambda: self.engine.kill(row.execution_id, Cause.UNHEALTHY, "3 failures in a row"))
        if row.health != state:
            deployment_advance(row.deployment_id)

    def reborn(self) -> None:
        """A new worker, which knows nothing of what the one before did."""
        self.engine.meanwhile.clear()
        self.runner = InlineRunner(self.node.pk)

    def tell(self, key: str, what: str) -> None:
        """Note what the test does to a deployment: it may show in how that ends."""
        self.told.story[key] |= {what}

    def _type(self, allocation_id: str) -> str:
        found = self.memory.rows("SELECT type FROM deployments_allocation WHERE id = ?", allocation_id)
        return str(found[0][0]) if found else ""

    # Moments.

    def moment(self) -> Moment:
        """Remember everything."""
        rows, broker = self.memory.save(), tuple(self.broker)
        return Moment(rows, self.engine.machine.copy(), broker, self.told.copy(), self.clock.at)

    def back_to(self, moment: Moment) -> None:
        """Go back to a moment."""
        self.memory.load(moment.rows)
        self.engine.machine, self.broker = moment.machine.copy(), list(moment.broker)
        self.swallowed.texts.clear()
        self.told, self.clock.at = moment.told.copy(), moment.at
        self.engine.meanwhile.clear()
        self.statuses = self._statuses()
        self.runner = InlineRunner(self.node.pk)

    def look(self) -> dict[str, str]:
        """Return what decides how each deployment goes on: everything but names and times."""
        parts: dict[str, list[object]] = {}
        for key, *rest in self.memory.rows(
            "SELECT id, status, desired, failure = '', delete_wanted, min(attempt, 3), queued_at IS NULL,"
            " reason = '', predecessors = '[]' FROM deployments_deployment"
        ):
            parts[key] = [
                rest,
                key in self.told.cancelled,
                key in self.told.deleted,
                key in self.told.deployments,
            ]
            parts[key] += [sorted(self.told.story[key]), key in self.engine.machine.networks]
        for key, pk, *rest in self.memory.rows(
            "SELECT deployment_id, id, name, status, health, attempt, execution_id = '', desired,"
            " desired_attempt > attempt, prepared_at IS NULL, restart_at IS NULL, type, level,"
            " (SELECT group_concat(coalesce(scope, '-')) FROM deployments_allocationattempt WHERE allocation_id = a.id)"
            " FROM deployments_allocation a ORDER BY deployment_id, id"
        ):
            parts[key] += [rest, pk in self.told.stopped, self.told.restarted.get(pk)]
        for found in sorted(self.engine.machine.executions.values(), key=lambda one: one.execution_id):
            number = found.execution_id.rpartition("-")[2]
            name = found.allocation_id.rpartition(".")[2]
            if found.deployment_id in parts:
                parts[found.deployment_id].append((name, number, found.state, found.cause))
        return {key: repr(of) for key, of in parts.items()}

    # What must hold.

    def noted(self, what: str) -> None:
        """Called when something has become lasting: here a process may be killed."""
        self.changes += 1
        self._follow()
        if self.moments is not None:
            self.moments.append(Point(what, self.moment(), tuple(self.look().values())))

    def _follow(self) -> None:
        """A status follows the arrows, and nothing else; one transaction may follow several."""
        now = self._statuses()
        for key, status in now.items():
            before = self.statuses.get(key, status)
            arrows = states.TRANSITIONS if before in states.TRANSITIONS else states.ALLOCATION_TRANSITIONS
            way = (
                self._timeline(key) if status != before and before in states.TRANSITIONS else [before, status]
            )
            follows = way[-1] == status and all(to in arrows[of] for of, to in pairwise(way))
            if status != before and not follows:
                self.swallowed.texts.append(f"{key}: no arrow from {before} to {status}")
        self.statuses = now

    def _timeline(self, key: str) -> list[str]:
        """Return the statuses that the timeline of a deployment names."""
        query = (
            "SELECT data ->> 'to' FROM deployments_deploymentevent"
            " WHERE deployment_id = ? AND kind = 'status' ORDER BY id"
        )
        return [str(status) for (status,) in self.memory.rows(query, key)]

    def _statuses(self) -> dict[str, str]:
        query = "SELECT id, status FROM deployments_deployment UNION SELECT id, status FROM deployments_allocation"
        return {str(key): str(status) for key, status in self.memory.rows(query)}

    def holds(self) -> None:
        """What holds at every moment, whoever was killed just before."""
        assert not self.swallowed.texts, "\n".join(self.swallowed.texts)
        alive: dict[str, list[str]] = defaultdict(list)
        for found in self.engine.machine.alive():
            alive[to_public_allocation_id(found.allocation_id)].append(found.execution_id)
        assert all(len(keys) == 1 for keys in alive.values()), f"two live executions: {dict(alive)}"
        self._succession_holds()
        present = {key for (key,) in self.memory.rows("SELECT id FROM deployments_deployment")}
        lost = set(self.told.deployments) - self.told.deleting - present
        assert not lost, f"acknowledged and lost: {lost}"
        attempts: dict[str, list[tuple[int, str, bool]]] = defaultdict(list)
        for key, number, execution, open_ in self.memory.rows(
            "SELECT allocation_id, number, execution_id, ended_at IS NULL FROM deployments_allocationattempt"
            " ORDER BY allocation_id, number"
        ):
            attempts[key].append((number, execution, bool(open_)))
        lines = dict(self.memory.rows("SELECT allocation_id, state FROM node_reservation"))
        held = defaultdict(set)
        for key, port in self.memory.rows("SELECT allocation_id, port FROM node_portreservation"):
            held[key].add(port)
        going_on = set()
        counted: Counter[str] = Counter()  # a later instance continues the count
        for key, status, number, execution, ports in self.memory.rows(
            "SELECT id, status, attempt, execution_id, ports FROM deployments_allocation ORDER BY round"
        ):
            of = attempts.pop(key, [])
            name = to_public_allocation_id(key)
            before, counted[name] = counted[name], number
            assert [one[0] for one in of] == list(range(before + 1, number + 1)), (
                f"{key}: attempts {of}, at {number}"
            )
            unfinished = status not in states.ALLOCATION_TERMINAL
            assert [one[0] for one in of if one[2]] == ([number] if unfinished and execution else []), (
                key,
                status,
                of,
            )
            assert not of or of[-1][1] == execution, f"{key}: {execution} is not of its last attempt"
            if unfinished:
                going_on.add(key)
                assert held[key] == {port["public"] for port in json.loads(ports)}, (
                    f"{key}: ports {held[key]}"
                )
                assert status != "running" or lines.get(key) == "allocated", (
                    f"{key}: running without resources"
                )
        assert not attempts, f"attempts of nobody: {attempts}"
        assert set(lines) == going_on, f"ledger {lines}, going on {going_on}"
        assert {key for key, ports in held.items() if ports} <= going_on, f"ports of what has ended: {held}"

    def _succession_holds(self) -> None:
        """A version is stopped only for a successor that is prepared, and that starts only after its end."""
        running = {one.deployment_id for one in self.engine.machine.alive()}
        query = "SELECT id FROM deployments_deployment WHERE desired = 'stop' AND failure = ''"
        stopped = {key for (key,) in self.memory.rows(query)} - self.told.cancelling
        for new, old in self.told.replaces.items():
            assert not {new, old} <= running, f"{new} runs beside {old}"
            if old in stopped and new not in self.told.deleting:
                query = "SELECT prepared_at FROM deployments_allocation WHERE deployment_id = ? AND instr(id, '~') = 0"
                prepared = [at for (at,) in self.memory.rows(query, new)]
                assert prepared and all(prepared), f"{old} is stopped for nothing"

    def settles(self, known: set[str]) -> None:
        """Let sweeps, comparisons and time do what they do until nothing changes, and see that all is well then.

        `known` are the ways deployments have stood after a turn from which all went well: from there it need not be
        looked at again. What is met on the way is added.
        """
        self.engine.machine.away = False
        self.engine.machine.refusals.clear()
        self.guests(welcome=True)
        self.broker.clear()
        met: set[str] = set()
        for _ in range(QUIET_TURNS):
            before = self.changes
            self.wait(120)  # every claim and every pause is over
            self.sweep()
            self.compare()
            for place, row in enumerate(list_monitored_attempts(self.node.pk)):
                if row.health != "healthy":
                    self.answer(place, good=True)
            removal.purge_deleted_deployments(lambda key: None)
            self.broker.clear()
            self.holds()
            fresh = set(self.look().values()) - known
            met |= fresh
            if self.changes == before:
                self.settled()
            if self.changes == before or not fresh:
                known |= met
                return
        raise AssertionError(f"never quiet: {self._statuses()}")

    def settled(self) -> None:
        """What holds once it is quiet: everything acknowledged is where it belongs, and nothing is left over."""
        self.holds()
        wanted, unfinished = set(), set()
        for row in Deployment.objects.all():
            story, rows = self.told.story.get(row.pk, frozenset()), list(row.allocations.all())
            where = (
                f"{row.name}: {row.status} {row.reason!r} {[(one.name, one.status) for one in rows]} {story}"
            )
            going_on = [one for one in rows if one.status not in states.ALLOCATION_TERMINAL]
            if row.status in states.TERMINAL:
                assert not going_on, where
                assert row.status == states.COMPLETED or (row.reason and story - {"engine", "cancel"}), where
                assert story or all(one.status == "completed" for one in rows), where
            else:
                unfinished.add(row.pk)
                assert row.pk not in self.told.cancelled and not row.stopping, where
                assert row.status in (states.RUNNING, states.UPDATING) or row.queued_at is not None, where
                # Only the large task can take the room that another deployment waits for.
                large = self.memory.rows("SELECT 1 FROM node_reservation WHERE cpu_centicores > 100")
                assert row.status == states.RUNNING or large, where
                assert bool(going_on) == (row.status == states.RUNNING), where
                assert all(one.status == "running" for one in going_on), where
                wanted |= {one.execution_id for one in going_on}
            for one in rows:
                assert story or one.attempt <= 1, f"restarted for nothing: {where}"
                assert one.pk not in self.told.stopped or one not in going_on, f"was to be stopped: {where}"
                asked = self.told.restarted.get(one.pk, 0)
                assert one not in going_on or one.attempt > asked, f"was to be restarted: {where}"
        assert not Deployment.objects.filter(pk__in=self.told.deleted).exists()
        running = {one.execution_id for one in self.engine.machine.alive()}
        assert running == wanted == set(self.engine.machine.executions), f"runs {running}, wanted {wanted}"
        assert self.engine.machine.networks <= unfinished, "a network of what has ended"
