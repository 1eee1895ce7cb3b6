"""Gossip over real hosts in one process, beside the library alone with the same messages in the same run.

Forty hosts, three messages a second by one after the other: none lost, and how long until all have one. They are held
to be more than a site keeps connected: each is connected with some of the others, as in a network of hundreds, and so
are the library's. Two hosts, two hundred a second for half a minute: none lost. The limits of an author and of a
neighbour are raised (`bench.hosts`).

A delivery is late if it comes more than ARRIVE_S after the last message was sent. It is lost if it is still missing
when no host has received anything for QUIET_S. DMS_BENCH_HOSTS sets another number than forty.

No delivery is lost, but many are late: the forty hosts share one process, and would need about three cores.
"""

import functools
import math
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

# So many each chooses, and as many choose it: with all others it would be 780 connections in one loop.
os.environ.setdefault("DMS_P2P_NEIGHBOURS", "8")

from bench import hosts
from bench.hosts import Site, Sites, bare, connected, ended, joined, until
from bench.result import Result
from capabilities.config.garbage_collection import freeze_loaded_objects
from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

MANY, PER_S, LASTS_S = int(os.environ.get("DMS_BENCH_HOSTS", "40")), 3.0, 20.0
TWO_PER_S, TWO_S = 200.0, 30.0
RATIO_BAR = 1.2
ARRIVE_S, QUIET_S = 20.0, 30.0
# Hosts drop an expired message, which would turn a late delivery into a lost one.
LIFETIME_S = 300.0


@dataclass(frozen=True, slots=True)
class Deliveries:
    """The outcome of a run. `to_all_s`: the median time until a message had reached its last host."""

    to_all_s: float
    expected: int
    late: int
    lost: int


def run() -> list[Result]:
    """Measure both, ours and the library's."""
    ours, floor, two = ended(_many), ended(_many_bare), ended(_two)
    offered = int(TWO_PER_S * TWO_S)
    return [
        Result.at_most(RATIO_BAR, f"gossip {MANY} to all", ours.to_all_s * 1000, floor.to_all_s * 1000, "ms"),
        Result(f"gossip {MANY} late", ours.late, floor.late, f"of {ours.expected}"),
        Result(f"gossip {MANY} lost", ours.lost, floor.lost, f"of {ours.expected}", 0, ours.lost == 0),
        Result("gossip 2 lost", two.lost, 0, f"of {two.expected}", 0, two.lost == 0),
        Result("gossip 2 refused", offered - two.expected, 0, f"of {offered}", 0, two.expected == offered),
    ]


async def _many(measurements: list[Any]) -> None:
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            sites = await connected(Sites(Path(folder), nursery), MANY)
            await until(functools.partial(joined, sites), 120.0, 2.0)
            # A site has one host in a process: what forty are made of is not to be looked at again and again.
            freeze_loaded_objects()
            await trio.sleep(3.0)  # the mesh is formed at the library's heartbeats
            sent: dict[bytes, tuple[float, int]] = {}
            for number in range(int(PER_S * LASTS_S)):
                begun = time.perf_counter()
                site = sites[number % MANY]
                data = site.envelope(LIFETIME_S)
                sent[data] = (time.perf_counter(), site.number)
                await site.ask("publish", data, topic=hosts.TOPIC)
                await trio.sleep(max(0.0, 1 / PER_S - (time.perf_counter() - begun)))

            measurements.append(await count_deliveries(sent, [site.heard for site in sites]))
            await _print_verdicts(sites)
            nursery.cancel_scope.cancel()


async def _many_bare(measurements: list[Any]) -> None:
    async with bare(MANY, NUMBERS.p2p_neighbours) as made, trio.open_nursery() as nursery:
        came: list[dict[bytes, float]] = [{} for _ in made]
        for number, (_, _, subscription, _) in enumerate(made):
            nursery.start_soon(_hear, subscription, came[number])
        freeze_loaded_objects()
        await trio.sleep(5.0)
        sites = [Site(number, Path(), hosts.fresh_key()) for number in range(MANY)]
        sent: dict[bytes, tuple[float, int]] = {}
        for number in range(int(PER_S * LASTS_S)):
            begun = time.perf_counter()
            data = sites[number % MANY].envelope(LIFETIME_S)
            sent[data] = (time.perf_counter(), number % MANY)
            await made[number % MANY][1].publish(hosts.TOPIC, data)
            await trio.sleep(max(0.0, 1 / PER_S - (time.perf_counter() - begun)))

        measurements.append(await count_deliveries(sent, came))
        nursery.cancel_scope.cancel()


async def _hear(subscription: Any, into: dict[bytes, float]) -> None:
    while True:
        message = await subscription.get()
        into.setdefault(bytes(message.data), time.perf_counter())


async def count_deliveries(
    sent: Mapping[bytes, tuple[float, int]], arrivals: Sequence[Mapping[bytes, float]]
) -> Deliveries:
    """Wait while messages still arrive. `sent` has the time and the host of each; `arrivals` the times at each host."""

    def list_times(data: bytes) -> list[float]:
        author = sent[data][1]
        return [heard[data] for number, heard in enumerate(arrivals) if number != author and data in heard]

    expected, count, progress_at = len(sent) * (len(arrivals) - 1), 0, trio.current_time()
    while count < expected and trio.current_time() - progress_at < QUIET_S:
        await trio.sleep(0.5)
        if (new_count := sum(len(list_times(data)) for data in sent)) > count:
            count, progress_at = new_count, trio.current_time()
    due_at = max(sent_at for sent_at, _ in sent.values()) + ARRIVE_S
    late = sum(arrived_at > due_at for data in sent for arrived_at in list_times(data))
    to_all = [max(list_times(data), default=math.inf) - sent_at for data, (sent_at, _) in sent.items()]
    return Deliveries(statistics.median(to_all), expected, late, expected - count)


async def _print_verdicts(sites: Sequence[Site]) -> None:
    """Print what the hosts did with the messages, which explains a loss."""
    verdicts: Counter[str] = Counter()
    for site in sites:
        for _, verdict, count in (await site.ask("counts"))["gossip"]:
            verdicts[verdict] += count
    print(f"verdicts of all hosts: {dict(verdicts)}", file=sys.stderr)


async def _two(measurements: list[Any]) -> None:
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            first, second = await connected(Sites(Path(folder), nursery), 2)
            await until(functools.partial(joined, [first, second]), 30.0)
            sent: dict[bytes, tuple[float, int]] = {}
            begun = time.perf_counter()
            async with trio.open_nursery() as publishing:
                for number in range(int(TWO_PER_S * TWO_S)):
                    # Signing is not what is measured: it happens on the way, and the pace is kept all the same.
                    publishing.start_soon(_publish_unless_busy, first, first.envelope(LIFETIME_S), sent)
                    await trio.sleep(max(0.0, begun + number / TWO_PER_S - time.perf_counter()))
            measurements.append(await count_deliveries(sent, [first.heard, second.heard]))
            nursery.cancel_scope.cancel()


async def _publish_unless_busy(site: Site, data: bytes, sent: dict[bytes, tuple[float, int]]) -> None:
    """Add a message to `sent` if the host takes it. One that it refuses is no loss, because its author is told."""
    started_at = time.perf_counter()
    try:
        await site.ask("publish", data, topic=hosts.TOPIC)
    except Refusal as refusal:
        if refusal.code != "busy":
            raise
    else:
        sent[data] = (started_at, site.number)
