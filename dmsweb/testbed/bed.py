"""A whole test-bed: start it, change its links, and remove it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from dmsweb.home import Home
from dmsweb.launch.assets import assets
from dmsweb.launch.environment import SetUpFault
from dmsweb.testbed import cleanup, cluster, engine, network, peers, relay, release, requirements, site
from dmsweb.testbed.rules.links import Links, pairs
from dmsweb.testbed.rules.plan import Plan, SitePlan, network_free
from dmsweb.testbed.shell import within
from dmsweb.testbed.state import FILE, State, load

LOOK_S = 0.05
RELAY_SOCKET = "relay.sock"


def up(
    folder: Path,
    count: int,
    *,
    engines: bool,
    delay_ms: float,
    say: Callable[[str], None],
    workers: int = 0,
    offered: bool = True,
    transport: str = "https",
    revision: str = "",
    older: int = 0,
    nats: Mapping[str, str] | None = None,
    lans: bool = False,
    hosts: int = 1,
) -> State:
    """Create a test-bed, and wait until all sites know each other; on a failure remove it and raise Refusal.

    `workers`: the number of worker nodes of the first site; they are onboarded if `offered`.
    `revision`: an earlier release, which the last `older` sites run.
    `transport`: https, libp2p or both. With libp2p each site joins only the first one, and the network announces them.
    `nats`, `lans` and `hosts`: see `Plan`.
    """
    requirements.check(engines=engines, workers=workers > 0, nats=bool(nats), hosts=hosts > 1)
    before = load(folder)
    if before is not None and before.ready:
        raise Refusal(
            "testbed_up",
            f"a test-bed is up in {folder}",
            hint=f"{DMS} testbed status, or {DMS} testbed down",
            status=409,
        )
    if _remove(folder):
        say("removed the remains of an earlier start")
    try:
        assets(say)
        plan = Plan(
            folder, count, network_free(folder, network.taken()), workers, nats or {}, lans, host_count=hosts
        )
    except (SetUpFault, ValueError) as error:
        raise Refusal("testbed_failed", str(error), status=500) from None
    state = State(plan, engines, transport=transport, older=older)
    state.save()
    try:
        if older:
            say(f"unpacking {revision}")
            release.unpack(revision, state.release)
        state = _make(state, say, offered=offered)
        state = replace(state, ready=True)
        return change(state, Links().slowed(pairs(one.name for one in plan.sites), delay_ms))
    except BaseException:
        say("removing the unfinished test-bed")
        _remove(folder)
        raise


def _make(state: State, say: Callable[[str], None], *, offered: bool) -> State:
    plan = state.plan
    plan.run.mkdir(mode=0o700, exist_ok=True)
    network.make(plan)
    _relay_start(plan)
    if plan.hosts:
        say("starting etcd and Patroni on the hosts")
        cluster.create(plan)
    say(f"starting {plan.count} sites on {plan.network}")
    # One thread more than there are processors, because starts also wait for disks and each other.
    with ThreadPoolExecutor((os.cpu_count() or 1) + 1) as pool:
        first, *others = plan.sites
        if state.transport == "libp2p":
            site_start(state, first)
            state = replace(state, bootstrap=peers.multiaddr(first))
            state.save()
            say(f"{first.name} is ready: {state.bootstrap}")
        else:
            others.insert(0, first)
        started = [pool.submit(site_start, state, one) for one in others]
        for one, future in zip(others, started, strict=True):
            future.result()
            say(f"{one.name} is ready: {one.url}")
        if state.transport == "libp2p":
            say(f"joining them to {first.name} only; the network announces them to each other")
            list(pool.map(lambda one: peers.join(first, one), others))
            peers.found(plan.sites)
        else:
            say("joining them to each other")
            peers.join_all(plan.sites, pool)
        list(pool.map(peers.onboard, plan.sites))
        # The first invitation of a host starts the site again, which would interrupt another machine's joining.
        each = map if plan.hosts else pool.map
        for worker in each(lambda one: _worker_start(state, one, offered), plan.workers):
            say(f"{worker.name} is a node of {plan.sites[0].name}")
    return state


def site_start(state: State, one: SitePlan) -> None:
    """Start a machine and its engine, with the transport and the release that it has in the test-bed."""
    one.folder.mkdir(parents=True, exist_ok=True)
    code = state.release if state.is_older(one) else None
    way = site.network(state.transport, state.bootstrap)
    site.start(one, engines=state.engines, plan=state.plan, more=way, code=code)


def _worker_start(state: State, one: SitePlan, offered: bool) -> SitePlan:
    host = state.plan.sites[0]
    one.folder.mkdir(parents=True, exist_ok=True)
    if state.engines:
        engine.start(one)
    peers.enlist(host, one, site.network(state.transport, state.bootstrap))
    if offered:
        peers.onboard(one, host)
    return one


def _relay_start(plan: Plan) -> None:
    """Start the relay and wait until it listens."""
    path = plan.run / RELAY_SOCKET
    command = [sys.executable, "-P", "-m", "dmsweb.testbed.relay", network.SLOW_INTERFACE, str(path)]
    with (plan.folder / f"{plan.prefix}relay.log").open("ab") as log:
        process = subprocess.Popen(
            [*within(plan.hub), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    until = time.monotonic() + NUMBERS.testbed_end_timeout_s
    while True:
        try:
            return relay.tell(path, {})
        except OSError:
            if process.poll() is not None or time.monotonic() > until:
                raise Refusal(
                    "testbed_failed", f"the relay does not start: see {log.name}", status=500
                ) from None
        time.sleep(LOOK_S)


def change(state: State, links: Links) -> State:
    """Apply `links` to a test-bed, and save them."""
    plan = state.plan
    addresses = {one.name: one.address for one in plan.machines}
    delays = {
        f"{addresses[source]} {addresses[target]}": delay
        for (one, other), delay in links.delays.items()
        for source, target in ((one, other), (other, one))
    }
    path = plan.run / RELAY_SOCKET
    try:
        relay.tell(path, delays)
    except OSError:
        _relay_start(plan)
        relay.tell(path, delays)
    network.apply(plan, links)
    return state.changed(links)


def readdress(state: State, one: SitePlan) -> State:
    """Give a site its other address, and start it there. Its engine and containers go on."""
    if one.is_worker or site.shares(state.plan, one):
        raise Refusal(
            "testbed_fixed",
            f"{one.name} keeps its address, because worker nodes are set up with the addresses",
            hint="choose a site without worker nodes",
            status=409,
        )
    site.kill(one)
    state = change(replace(state, plan=network.readdress(state.plan, one)), state.links)
    site_start(state, named(state, one.name))
    return state


def down(folder: Path) -> bool:
    """Remove the test-bed in `folder`; return False if there was none.

    Other files in the folder stay.
    """
    found = _remove(folder)
    with suppress(OSError):
        folder.rmdir()
    return found


def _remove(folder: Path) -> bool:
    plan = (load(folder) or State(Plan(folder, 0), False)).plan
    namespaces, files = network.namespaces(plan), [*folder.glob(f"{plan.prefix}*"), *folder.glob(FILE)]
    found = bool(namespaces or files or plan.run.exists())
    cleanup.end(namespaces, rf"{plan.prefix}(?:site|host|worker)\d+")
    network.remove(plan)
    cleanup.cgroups_remove(plan.prefix)
    for path in files:
        if path.is_dir():
            _socket_folder_remove(Home(path / "home"))
            shutil.rmtree(path)
        else:
            path.unlink()
    shutil.rmtree(plan.run, ignore_errors=True)
    return found


def _socket_folder_remove(home: Home) -> None:
    """Remove the folder with the home's sockets, if it is outside of the home because of a long path."""
    folder = home.socket("redis.sock").parent
    if folder != home.path("run"):
        shutil.rmtree(folder, ignore_errors=True)


def document(state: State) -> dict[str, Any]:
    """Return the sites, the worker nodes of the first one, and the cut and slow links."""
    with ThreadPoolExecutor(8) as pool:
        found = list(pool.map(lambda one: site.document(state.plan, one, state.engines), state.plan.machines))
    sites, workers = found[: state.plan.count], found[state.plan.count :]
    return {"sites": sites, "workers": workers, "network": state.plan.network, **state.links.document()}


def named(state: State, name: str) -> SitePlan:
    """Return the site or worker node of that name; raise Refusal if there is none."""
    for one in state.plan.machines:
        if one.name == name:
            return one
    raise not_found("site", name)
