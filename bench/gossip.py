"""Gossip over real hosts in one process, beside the library alone with the same messages in the same run.

Forty hosts, three messages a second by one after the other: none lost, and how long until all have one. They are held
to be more than a site keeps connected: each is connected with some of the others, as in a network of hundreds, and so
are the library's. Two hosts, two hundred a second for half a minute: none lost. The limits of an author and of a
neighbour are raised (`bench.hosts`).
"""

from __future__ import annotations

import functools
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

# So many each chooses, and as many choose it: with all others it would be 780 connections in one loop.
os.environ.setdefault("DMS_P2P_WANTED_MAX", "8")
# A site replaces one of its connections each minute, which takes 0.2 s of processor time. Forty hosts in one process
# would do so at the same time as they pass messages on, and the messages would wait.
os.environ.setdefault("DMS_MEMBER_VIEW_SWAP_S", "3600")

from bench import hosts
from bench.hosts import Site, Sites, bare, connected, ended, joined, until
from bench.result import Result
from capabilities.config.garbage_collection import freeze_loaded_objects
from capabilities.config.numbers import NUMBERS

MANY, PER_S, LASTS_S = 40, 3.0, 20.0
TWO_PER_S, TWO_S = 200.0, 30.0
RATIO_BAR = 1.2
ARRIVE_S = 20.0


def run() -> list[Result]:
    """Measure both, ours and the library's."""
    ours_s, lost, of = ended(_many)
    floor_s, floor_lost, floor_of = ended(_many_bare)
    two_lost, two_of = ended(_two)
    return [
        Result(
            "gossip 40 to all",
            ours_s * 1000,
            floor_s * 1000,
            "ms",
            RATIO_BAR,
            ours_s <= RATIO_BAR * floor_s,
            "ratio",
        ),
        Result("gossip 40 lost", lost, floor_lost, f"of {of}", 0, lost == 0),
        Result("gossip 2 lost", two_lost, 0, f"of {two_of}", 0, two_lost == 0),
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
                data = site.envelope()
                sent[data] = (time.perf_counter(), site.number)
                await site.ask("publish", data, topic=hosts.TOPIC)
                await trio.sleep(max(0.0, 1 / PER_S - (time.perf_counter() - begun)))

            def heard(data: bytes, by: int) -> list[float]:
                return [site.heard[data] for site in sites if site.number != by and data in site.heard]

            measurements.append(await _told(sent, heard, MANY - 1))
            nursery.cancel_scope.cancel()


async def _many_bare(measurements: list[Any]) -> None:
    async with bare(MANY, NUMBERS.p2p_wanted_max) as made, trio.open_nursery() as nursery:
        came: list[dict[bytes, float]] = [{} for _ in made]
        for number, (_, _, subscription, _) in enumerate(made):
            nursery.start_soon(_hear, subscription, came[number])
        freeze_loaded_objects()
        await trio.sleep(5.0)
        sites = [Site(number, Path(), hosts.fresh_key()) for number in range(MANY)]
        sent: dict[bytes, tuple[float, int]] = {}
        for number in range(int(PER_S * LASTS_S)):
            begun = time.perf_counter()
            data = sites[number % MANY].envelope()
            sent[data] = (time.perf_counter(), number % MANY)
            await made[number % MANY][1].publish(hosts.TOPIC, data)
            await trio.sleep(max(0.0, 1 / PER_S - (time.perf_counter() - begun)))

        def heard(data: bytes, by: int) -> list[float]:
            return [
                arrivals[data] for number, arrivals in enumerate(came) if number != by and data in arrivals
            ]

        measurements.append(await _told(sent, heard, MANY - 1))
        nursery.cancel_scope.cancel()


async def _hear(subscription: Any, into: dict[bytes, float]) -> None:
    while True:
        message = await subscription.get()
        into.setdefault(bytes(message.data), time.perf_counter())


async def _told(
    sent: dict[bytes, tuple[float, int]], heard: Callable[[bytes, int], list[float]], others: int
) -> tuple[float, int, int]:
    """Return the median time until all had a message, how many deliveries are missing, and of how many."""

    def missing() -> int:
        return sum(others - len(heard(data, by)) for data, (_, by) in sent.items())

    with trio.move_on_after(ARRIVE_S):
        while missing():
            await trio.sleep(0.2)
    to_all = [max(heard(data, by)) - at for data, (at, by) in sent.items() if heard(data, by)]
    return statistics.median(to_all), missing(), others * len(sent)


async def _two(measurements: list[Any]) -> None:
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as folder:
        async with trio.open_nursery() as nursery:
            first, second = await connected(Sites(Path(folder), nursery), 2)
            await until(functools.partial(joined, [first, second]), 30.0)
            sent = 0
            begun = time.perf_counter()
            async with trio.open_nursery() as publishing:
                for number in range(int(TWO_PER_S * TWO_S)):
                    # Signing is not what is measured: it happens on the way, and the pace is kept all the same.
                    publishing.start_soon(_published, first, first.envelope())
                    sent += 1
                    await trio.sleep(max(0.0, begun + number / TWO_PER_S - time.perf_counter()))
            with trio.move_on_after(ARRIVE_S):
                while len(second.heard) < sent:
                    await trio.sleep(0.2)
            measurements.append((sent - len(second.heard), sent))
            nursery.cancel_scope.cancel()


async def _published(site: Site, data: bytes) -> None:
    await site.ask("publish", data, topic=hosts.TOPIC)
