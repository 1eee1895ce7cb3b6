"""Carries signed envelopes between sites, to the code that receives them over HTTPS."""

import json
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import product
from random import Random
from typing import TYPE_CHECKING

from capabilities.rules.refusal import Refusal
from dmsweb.api.actor import deliver_posted_envelope
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.simulation.faults import Fate, Faults, Message
from tests.support.simulation.scheduler import Scheduler
from workers.transport.https import require_success

if TYPE_CHECKING:
    from tests.support.simulation.machine import Machine

# The status and the body of an HTTP response.
type Response = tuple[int, bytes]


class Network(Faults):
    def __init__(self, scheduler: Scheduler, random: Random) -> None:
        super().__init__(random)
        self.machines: list[Machine] = []
        self._scheduler = scheduler
        self._cut_links: set[tuple[Machine, Machine]] = set()

    def partition(self, machine: Machine, *others: Machine) -> None:
        """Cut a machine off from the others, by default from all. A worker node then loses database and broker."""
        for pair in product([machine], others or self.machines):
            self._cut_links |= {pair, pair[::-1]}

    def heal(self, machine: Machine | None = None) -> None:
        """Restore the links of a machine, by default of all."""
        self._cut_links = {link for link in self._cut_links if machine and machine not in link}

    def connects(self, sender: Machine, receiver: Machine) -> bool:
        return sender is receiver or (receiver.has_power and (sender, receiver) not in self._cut_links)

    def request(
        self,
        message: Message,
        sender: Machine,
        handle: Callable[[], Response],
        timeout_s: float,
        connect_s: float,
    ) -> bytes:
        """Let the receiver `handle` a request, and return its answer. Raise what the HTTPS transport would."""
        self._scheduler.process.raise_if_dead()
        receiver = next(machine for machine in self.machines if machine.name == message.receiver)
        url = receiver.url
        if not self.connects(sender, receiver):
            time.sleep(min(connect_s, timeout_s))
            raise Unreachable("connect", f"{url} cannot be reached: timed out", address=url, again=True)
        if not receiver.is_up:
            time.sleep(self.draw_latency_s())
            raise Unreachable("connect", f"{url} cannot be reached: refused", address=url, again=True)
        fate = self.choose_fate(message)
        answer: Future[Response] = Future()
        if not fate.lose:
            self._deliver(sender, receiver, handle, fate, answer)
        if fate.repeat_after_s is not None:
            self._deliver(
                sender, receiver, handle, Fate(delay_s=fate.delay_s + fate.repeat_after_s), Future()
            )
        try:
            return require_success(*answer.result(timeout_s), url)
        except TimeoutError:
            raise Unreachable(
                "answer", f"{url} did not answer within {timeout_s:.0f} s", address=url
            ) from None

    def _deliver(
        self,
        sender: Machine,
        receiver: Machine,
        handle: Callable[[], Response],
        fate: Fate,
        answer: Future[Response],
    ) -> None:
        def reply(settle: Callable[[], None]) -> None:
            if not fate.lose_answer and self.connects(sender, receiver):
                self._scheduler.call_later(self.draw_latency_s() + fate.delay_answer_s, settle)

        def break_connection() -> None:
            error = Unreachable("answer", f"the connection to {receiver.url} broke", address=receiver.url)
            reply(partial(answer.set_exception, error))

        def serve() -> None:
            try:
                fate.before()
                response = handle()
                fate.after()
                self._scheduler.process.raise_if_dead()
            except BaseException:
                break_connection()
                raise
            reply(partial(answer.set_result, response))

        def arrive() -> None:
            if not receiver.is_up:
                break_connection()
            elif self.connects(sender, receiver):
                receiver.spawn("request", serve)

        self._scheduler.call_later(self.draw_latency_s() + fate.delay_s, arrive)


class SimulatedTransport:
    """The `node.outside.Transport` of one machine."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        parsed = Envelope.parse(envelope)
        payload = None
        with suppress(ValueError):
            payload = json.loads(parsed.message or b"")
        handle = partial(_receive_envelope, verb, envelope, self._machine.ip_address)
        return self._request(address, parsed.behavior, payload, handle, timeout_s, connect_s)

    def handle(self, address: str, timeout_s: float) -> bytes:
        def describe_actor() -> Response:
            return 200, json.dumps(get_local_actor().handle.document()).encode()

        return self._request(address, "handle", None, describe_actor, timeout_s, timeout_s)

    def _request(
        self, address: str, name: str, payload: object, handle: Callable[[], Response], *timeouts_s: float
    ) -> bytes:
        world, url = self._machine.world, address.partition("#")[0]
        receiver = next((machine for machine in world.network.machines if machine.url == url), None)
        if receiver is None:
            raise Unreachable("resolve", f"{url} cannot be reached", address=url, again=True, lasting=True)
        message = Message(
            name=name,
            sender=self._machine.name,
            receiver=receiver.name,
            payload=payload,
            sent_at_s=world.now_s,
        )
        return world.network.request(message, self._machine, handle, *timeouts_s)


def _receive_envelope(verb: str, envelope: bytes, remote_address: str) -> Response:
    try:
        return deliver_posted_envelope(verb, envelope, remote_address)
    except Refusal as refusal:
        return refusal.status, json.dumps(refusal.to_problem()).encode()
