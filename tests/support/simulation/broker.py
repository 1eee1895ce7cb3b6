"""The broker of one site, and its beat. They run the product's Celery tasks on its real schedule."""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from celery import current_app
from celery._state import _task_stack
from celery.beat import ScheduleEntry
from kombu.exceptions import OperationalError
from redis import RedisError

from node.wake import enqueue_now
from node.workers.stopping import STOPPING, raise_if_stopping
from tests.support.simulation.faults import Fate, Faults, Message
from workers.runtime import beat
from workers.runtime.periodic import (
    build_schedule_entries,
    compute_stagger_s,
    get_entry_name,
    get_entry_queue,
)
from workers.runtime.pool import send_waiting
from workers.runtime.schedule import BEAT_SCHEDULE

if TYPE_CHECKING:
    from tests.support.simulation.machine import Machine
    from tests.support.simulation.site import Site

# The entries of the beat schedule that always run: they replace lost messages, notice losses, or rest until they have
# work. The others would take half of a simulation's time, so a test asks for those that it needs.
USUAL_SWEEPS = frozenset(
    {
        *("sweep", "compare", "executors", "sites", "nodes", "expire-commitments", "hello", "outgoing"),
        *("schedules", "hooks", "transfers", "notices", "gossip"),
    }
)
# These look at the real machine: its engine's images, its firewall, its speed, and its certificates.
MACHINE_SWEEPS = frozenset({"images", "firewall", "benchmark", "certificates"})


@dataclass(frozen=True)
class Delivery:
    message: Message
    headers: Mapping[str, object]
    fate: Fate


class Broker(Faults):
    """It never runs the tasks in `skipped_tasks`. While `has_beat` is false, no periodic tasks are sent."""

    def __init__(self, site: Site, random: Random) -> None:
        super().__init__(random)
        self.skipped_tasks = {BEAT_SCHEDULE[name]["task"] for name in MACHINE_SWEEPS}
        self.has_beat = True
        self.is_up = True
        self._site = site
        self._scheduler = site.world.scheduler
        self._waiting: defaultdict[str, list[Delivery]] = defaultdict(list)
        self._stops = 0

    def stop(self) -> None:
        """Lose all messages, and refuse new ones."""
        self.is_up = False
        self._stops += 1
        self._waiting.clear()

    def start(self) -> None:
        self.is_up = True
        for machine in self._site.machines:
            if machine.is_up:
                machine.spawn("connect", partial(self.connect, machine))

    def connect(self, machine: Machine) -> None:
        """Send each periodic task of a worker's queues once, as a worker does that has connected."""
        for position, entry in enumerate(build_schedule_entries(current_app, [machine.node_id]).values()):
            queue = get_entry_queue(entry)
            if queue in machine.queues and get_entry_name(entry) in self._site.world.sweeps:
                enqueue_now(entry.task, queue=queue, after_s=compute_stagger_s(position))

    def send_task(
        self, sender: Machine, name: str, args: Sequence[object], queue: str, **options: Any
    ) -> None:
        """Stand in for `Celery.send_task`."""
        self._scheduler.process.raise_if_dead()
        if not self._is_reached_by(sender):
            raise OperationalError("the broker cannot be reached")
        if name in self.skipped_tasks:
            return
        message = Message(
            name=name,
            sender=sender.name,
            receiver=queue,
            payload=json.loads(json.dumps(args, default=str)),
            sent_at_s=self._scheduler.now_s,
        )
        fate = self.choose_fate(message)
        delay_s = (options.get("countdown") or 0.0) + self.draw_latency_s() + fate.delay_s
        arrive = partial(self._enqueue, Delivery(message, options.get("headers") or {}, fate), self._stops)
        # A wake-up has no answer, so both kinds of loss hit the message itself.
        if not (fate.lose or fate.lose_answer):
            self._scheduler.call_later(delay_s, arrive)
        if fate.repeat_after_s is not None:
            self._scheduler.call_later(delay_s + fate.repeat_after_s, arrive)

    def run_beat(self) -> None:
        scheduler = _Beat(self, self._site)
        while not STOPPING.is_set():
            STOPPING.wait(scheduler.tick())

    def has_waiting(self, queue: str, task: str) -> bool:
        return any(delivery.message.name == task for delivery in self._waiting[queue])

    def _is_reached_by(self, machine: Machine) -> bool:
        return self.is_up and self._site.world.network.connects(machine, self._site)

    def _enqueue(self, delivery: Delivery, stops: int) -> None:
        """Hand a message to its worker, after those that have waited for that worker."""
        if stops != self._stops:
            return
        queue = delivery.message.receiver
        self._waiting[queue].append(delivery)
        consumer = next((machine for machine in self._site.machines if queue in machine.queues), None)
        if consumer and consumer.is_up and not consumer.is_frozen and self._is_reached_by(consumer):
            for waiting in self._waiting.pop(queue):
                consumer.spawn(waiting.message.name, partial(_run_task, waiting))
        elif len(self._waiting[queue]) == 1:
            self._scheduler.call_later(1.0, partial(self._retry_queue, queue))

    def _retry_queue(self, queue: str) -> None:
        for delivery in self._waiting.pop(queue, ()):
            self._enqueue(delivery, self._stops)


def _run_task(delivery: Delivery) -> None:
    """Call a task as Celery's worker does, without the signals that only note the run."""
    message = delivery.message
    task = current_app.tasks[message.name]
    raise_if_stopping()
    delivery.fate.before()
    _task_stack.push(task)
    task.push_request(
        called_directly=False, headers=delivery.headers, delivery_info={"routing_key": message.receiver}
    )
    try:
        task.run(*message.payload)
        send_waiting()
    finally:
        task.pop_request()
        _task_stack.pop()
    delivery.fate.after()


class _Beat(beat.Scheduler):
    """The product's scheduler, with the simulated broker in place of Redis."""

    def __init__(self, broker: Broker, site: Site) -> None:
        super().__init__(app=current_app._get_current_object())
        self._simulated_broker, self._site = broker, site
        self._lease = SimpleNamespace(acquire=self._acquire_lease)

    def apply_async(self, entry: ScheduleEntry, **_: object) -> None:
        if get_entry_name(entry) not in self._site.world.sweeps:
            return
        headers = entry.options["headers"] | {"celery_beat_task": True}
        try:
            self._simulated_broker.send_task(
                self._site, entry.task, entry.args, get_entry_queue(entry), headers=headers
            )
        except OperationalError as error:
            raise RedisError(error) from error

    def _is_queued(self, entry: ScheduleEntry) -> bool:
        return self._simulated_broker.has_waiting(get_entry_queue(entry), entry.task)

    def _acquire_lease(self) -> bool:
        if not self._simulated_broker.is_up:
            raise RedisError("the broker cannot be reached")
        return self._simulated_broker.has_beat
