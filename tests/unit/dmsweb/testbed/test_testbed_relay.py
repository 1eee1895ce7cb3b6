"""The delaying relay: packets go on later, in order, and none is lost before the queue is full."""

import select
import socket
from dataclasses import replace

import pytest

from capabilities.config.numbers import NUMBERS
from dmsweb.testbed.relay import Relay

A, B, C = (socket.inet_aton(f"10.64.0.{number}") for number in (1, 2, 3))


def packet(source: bytes, target: bytes, content: bytes) -> bytes:
    return b"\x45" + bytes(11) + source + target + content


class Clock:
    """Time that passes only when the test waits: how long its steps take does not matter."""

    now = 1_000.0

    def monotonic(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch):
    made = Clock()
    monkeypatch.setattr("dmsweb.testbed.relay.time", made)
    return made


@pytest.fixture
def line(clock):
    """The relay, and the other end of its interface."""
    inside, outside = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    inside.setblocking(False)
    outside.setblocking(False)
    with inside, outside:
        yield Relay(inside.fileno()), outside


def received(relay: Relay, outside: socket.socket, clock: Clock) -> list[tuple[float, bytes]]:
    """Let the relay work until nothing waits; return what came out, with the time."""
    began, found = clock.now, []
    while True:
        wait = relay.send_due_packets()
        while select.select([outside], [], [], 0)[0]:
            found.append((clock.now - began, outside.recv(2048)[20:]))
        if wait is None:
            return found
        clock.now += wait


def test_each_direction_has_its_own_delay_and_keeps_packet_order(line, clock):
    relay, outside = line
    relay.set_delays(b'{"10.64.0.1 10.64.0.2": 80, "10.64.0.2 10.64.0.1": 20.5}')
    for number in range(10):
        outside.send(packet(A, B, b"slow%d" % number))
        outside.send(packet(B, A, b"less%d" % number))
        outside.send(packet(A, C, b"free%d" % number))
    relay.queue_incoming_packets()
    found = received(relay, outside, clock)
    expected = [(0.0, b"free"), (0.0205, b"less"), (0.080, b"slow")]
    assert [text for _, text in found] == [
        kind + b"%d" % number for _, kind in expected for number in range(10)
    ]
    assert [at for at, _ in found] == pytest.approx([delay for delay, _ in expected for _ in range(10)])


def test_changed_delay_applies_to_later_packets(line, clock):
    relay, outside = line
    relay.set_delays(b'{"10.64.0.1 10.64.0.2": 10000}')
    relay.set_delays(b"{}")
    outside.send(packet(A, B, b"now"))
    relay.queue_incoming_packets()
    assert received(relay, outside, clock) == [(0.0, b"now")]


def test_full_queue_drops_excess_packets(line, clock, monkeypatch):
    small = replace(NUMBERS, testbed_relay_max_bytes=100)
    monkeypatch.setattr("dmsweb.testbed.relay.NUMBERS", small)
    relay, outside = line
    relay.set_delays(b'{"10.64.0.1 10.64.0.2": 30}')
    for number in range(5):
        outside.send(packet(A, B, b"0123456789%010d" % number))
    outside.send(b"\x60 is not version 4")
    relay.queue_incoming_packets()
    assert len(received(relay, outside, clock)) == 2
    outside.send(packet(A, B, b"again"))
    relay.queue_incoming_packets()
    assert [text for _, text in received(relay, outside, clock)] == [b"again"]
