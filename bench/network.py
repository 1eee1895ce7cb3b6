"""The private network of a deployment beside bare WireGuard, and what network and firewall add to a start.

The first of three sites places the work. The third one runs without the firewall.

Both ways of TCP use the same program, and packets of 1280 bytes. Between containers, each packet also passes two
bridges and the address translation on each machine. The figures are medians with Debian 13's wireguard-go first on
PATH. Debian 12's handles each packet by itself: it is several times slower on both ways, with a ratio of 0.50 to 0.59.

    figure                                    ours      floor
    round trip of a datagram                  0.29 ms   0.20 ms with bare WireGuard
    start of two containers on two machines   2.35 s    0.95 s with both on one other site
    start of a guest's container              0.70 s    0.69 s without the firewall
"""

import json
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import docker

from bench.bed import Site, sites
from bench.place import SLEEPER
from bench.result import Result
from bench.turns import in_turns
from bench.wires import End, bare_tunnel, megabits, round_trip_ms
from dmsweb.testbed import site as machines
from dmsweb.testbed.state import require_running_testbed
from workers.executors.base import LABEL

THROUGHPUT_BAR, FIREWALL_BAR, ROUTER_BAR_MB = 0.75, 1.05, 10.0
TRANSFERS, SPREAD_STARTS, GUEST_STARTS = 5, 5, 15
# A site prepares its next network after a start or an end. A router gets this long to come to rest.
PAUSE_S, REST_S = 2.0, 20.0


@contextmanager
def _deployed(home: Site, *places: Site) -> Iterator[tuple[str, float]]:
    """Run one container on each place; give the deployment's id, and the seconds until it was Running."""
    peers = [place.peer_id for place in places]
    ensemble = {
        "version": "V1",
        "allocations": {f"a{number}": SLEEPER for number in range(len(peers))},
        "nodes": {f"n{at}": {"allocations": [f"a{at}"], "peer": peer} for at, peer in enumerate(peers)},
    }
    time.sleep(PAUSE_S)
    began = time.time()
    key = home.post("/dms/node/deployment/new", {"Ensemble": json.dumps(ensemble)})["EnsembleID"]
    events = home.reached(key, {"Running"})["Events"]
    running = next(event["at"] for event in events if event["data"].get("to") == "Running")
    yield key, datetime.fromisoformat(running).timestamp() - began
    home.post("/dms/node/deployment/shutdown", {"ID": key})
    home.reached(key, {"Completed"})


def _start_s(home: Site, *places: Site) -> float:
    with _deployed(home, *places) as (_, took):
        return took


def _container(site: Site, label: str) -> dict[str, Any]:
    with closing(docker.APIClient(site.docker)) as engine:
        (container,) = engine.containers(filters={"label": f"{LABEL}.{label}"})
        return dict(engine.inspect_container(container["Id"]))


def _workload(site: Site) -> End:
    container = _container(site, "allocation")
    (network,) = container["NetworkSettings"]["Networks"].values()
    return End(f"/proc/{container['State']['Pid']}/ns/net", network["IPAddress"])


def _router_mb(site: Site) -> float:
    """Return the memory of a router as `docker stats` counts it."""
    with closing(docker.APIClient(site.docker)) as engine:
        memory = engine.stats(_container(site, "executor=router")["Id"], stream=False)["memory_stats"]
    unused = memory["stats"].get("total_inactive_file", memory["stats"].get("inactive_file", 0))
    return float(memory["usage"] - unused) / 1e6


def _traffic(home: Site, other: Site, outer: list[End]) -> list[Result]:
    with _deployed(home, home, other), bare_tunnel(*outer) as bare:
        time.sleep(REST_S)
        memory = max(_router_mb(home), _router_mb(other))
        ours = _workload(home), _workload(other)
        trips = in_turns(3, {"ours": partial(round_trip_ms, *ours), "bare": partial(round_trip_ms, *bare)})
        rates = in_turns(TRANSFERS, {"ours": partial(megabits, *ours), "bare": partial(megabits, *bare)})
    return [
        Result.at_least(THROUGHPUT_BAR, "network-tcp", *rates, "Mbit/s"),
        Result("network-round-trip", *trips, "ms"),
        Result("network-router-memory", memory, 0, "MB", ROUTER_BAR_MB, memory <= ROUTER_BAR_MB),
    ]


def run() -> list[Result]:
    """Measure each figure and its floor in turns; return medians."""
    with sites(3, docker=True) as (home, guarded, unguarded):
        plans = require_running_testbed(Path(home.home).parents[1]).plan.sites
        machines.kill(plans[2])
        machines.start(
            plans[2],
            engines=True,
            more={**machines.build_transport_settings("https", ""), "DMS_FIREWALL": "off"},
        )
        _start_s(home, home, guarded)  # builds the images
        _start_s(home, unguarded)
        guest = {"guarded": partial(_start_s, home, guarded), "open": partial(_start_s, home, unguarded)}
        guests = in_turns(GUEST_STARTS, guest)
        spread = {
            "two": partial(_start_s, home, home, guarded),
            "one": partial(_start_s, home, guarded, guarded),
        }
        starts = in_turns(SPREAD_STARTS, spread)
        return [
            *_traffic(home, guarded, [End(f"/run/netns/{plan.netns}", plan.address) for plan in plans[:2]]),
            Result("network-start", *starts, "s"),
            Result.at_most(FIREWALL_BAR, "network-firewall-start", *guests, "s"),
        ]
