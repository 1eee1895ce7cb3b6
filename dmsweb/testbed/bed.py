"""A whole test-bed: check that this machine can run it, start it, change its links, and remove it."""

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
from capabilities.rules.refusal import Reason, Refusal, not_found
from dmsweb.home import Home
from dmsweb.launch import p2p_packages
from dmsweb.launch.assets import update_static_assets
from dmsweb.launch.environment import SetupError
from dmsweb.testbed import cleanup, cluster, database, engine, network, peers, relay, release, site
from dmsweb.testbed.rules import (
    PUBLIC_NETWORK,
    BedLayout,
    HomeKind,
    LinkConditions,
    MachineLayout,
    choose_free_network,
    list_all_pairs,
)
from dmsweb.testbed.shell import PATH, build_netns_prefix
from dmsweb.testbed.stand_ins.processes import start_stand_ins
from dmsweb.testbed.state import FILE, BedState, load

POLL_S = 0.05
RELAY_SOCKET = "relay.sock"

PROGRAMS = {"ip": "iproute2", "nsenter": "util-linux", "unshare": "util-linux"}


def create_testbed(
    folder: Path,
    count: int,
    *,
    engines: bool,
    delay_ms: float,
    report: Callable[[str], None],
    workers: int = 0,
    offered: bool = True,
    transport: str = "https",
    revision: str = "",
    older: int = 0,
    nats: Mapping[str, str] | None = None,
    lans: bool = False,
    hosts: int = 1,
    homes: tuple[HomeKind, ...] = (),
    bare: bool = False,
) -> BedState:
    """Create a test-bed, and wait until all sites know each other; on a failure remove it and raise Refusal.

    `workers`: the number of worker nodes of the first site; they are onboarded if `offered`.
    `revision`: an earlier release, which the last `older` sites run.
    `transport`: https, libp2p or both. With libp2p each site joins only the first one, and gossip introduces them.
    `nats`, `lans`, `hosts` and `bare`: see `BedLayout`.
    `homes`: the kind of each site's home. These sites do not know each other, and this machine cannot reach them.
    """
    require_prerequisites(engines=engines, workers=workers > 0, nats=bool(nats or homes), hosts=hosts > 1)
    before = load(folder)
    if before is not None and before.ready:
        raise Refusal(
            "testbed_up",
            f"a test-bed is up in {folder}",
            hint=f"{DMS} testbed status, or {DMS} testbed down",
            status=409,
        )
    if _remove(folder):
        report("removed the remains of an earlier start")
    try:
        update_static_assets(report)
        plan = BedLayout(
            folder,
            count,
            PUBLIC_NETWORK if homes else choose_free_network(folder, network.list_used_networks()),
            workers,
            nats or {},
            lans,
            host_count=hosts,
            homes=homes,
            bare=bare,
        )
    except (SetupError, ValueError) as error:
        raise Refusal("testbed_failed", str(error), status=500) from None
    state = BedState(plan, engines, transport=transport, older=older)
    state.save()
    try:
        if transport != "https":
            p2p_packages.install_if_managed()
        if older:
            report(f"unpacking {revision}")
            release.unpack(revision, state.release)
        if homes:
            _start_homes(state, report)
        else:
            state = _start_machines(state, report, offered=offered)
        state = replace(state, ready=True)
        return apply_links(
            state,
            LinkConditions().with_delay(list_all_pairs(machine.name for machine in plan.sites), delay_ms),
        )
    except BaseException:
        report("removing the unfinished test-bed")
        _remove(folder)
        raise


def _start_homes(state: BedState, report: Callable[[str], None]) -> None:
    plan = state.plan
    plan.run.mkdir(mode=0o700, exist_ok=True)
    network.create_isolated(plan)
    start_stand_ins(plan)
    report(f"starting {plan.count} sites in their homes")
    with ThreadPoolExecutor((os.cpu_count() or 1) + 1) as pool:
        list(pool.map(lambda machine: start_site(state, machine), plan.sites))


def _start_machines(state: BedState, report: Callable[[str], None], *, offered: bool) -> BedState:
    plan = state.plan
    plan.run.mkdir(mode=0o700, exist_ok=True)
    network.create(plan)
    _start_relay(plan)
    if plan.hosts:
        report("starting etcd and Patroni on the hosts")
        cluster.create(plan)
    report(f"starting {plan.count} sites on {plan.network}")
    # One thread more than there are processors, because starts also wait for disks and each other.
    with ThreadPoolExecutor((os.cpu_count() or 1) + 1) as pool:
        first, *others = plan.sites
        if state.transport == "libp2p":
            start_site(state, first)
            state = replace(state, bootstrap=peers.wait_for_multiaddr(first))
            state.save()
            report(f"{first.name} is ready: {state.bootstrap}")
        else:
            others.insert(0, first)
        started = [pool.submit(start_site, state, machine) for machine in others]
        for machine, future in zip(others, started, strict=True):
            future.result()
            report(f"{machine.name} is ready: {machine.url}")
        if state.transport == "libp2p":
            report(f"joining them to the shared pool of {first.name}; gossip introduces them to each other")
            # A site is ready before its libp2p host, and `join` does not wait long for that.
            list(pool.map(peers.wait_for_multiaddr, others))
            list(pool.map(lambda machine: peers.join(first, machine, is_shared=True), others))
            peers.wait_for_discovery(plan.sites)
            list(pool.map(peers.accept_all_sites, plan.sites))
        else:
            report("joining them to each other")
            peers.join_all(plan.sites, pool)
        list(pool.map(peers.onboard, plan.sites))
        # The first invitation of a host starts the site again, which would interrupt another machine's joining.
        each = map if plan.hosts else pool.map
        for worker in each(lambda machine: _start_worker(state, machine, offered), plan.workers):
            report(f"{worker.name} is a node of {plan.sites[0].name}")
    return state


def start_site(state: BedState, machine: MachineLayout) -> None:
    """Start a machine and its engine, with the transport and the release that it has in the test-bed."""
    machine.folder.mkdir(parents=True, exist_ok=True)
    code = state.find_release(machine)
    if machine.home_kind:
        site.start_in_home(machine, engines=state.engines, code=code)
        return
    transport_settings = site.build_transport_settings(state.transport, state.bootstrap)
    site.start(machine, engines=state.engines, plan=state.plan, more=transport_settings, code=code)


def _start_worker(state: BedState, machine: MachineLayout, offered: bool) -> MachineLayout:
    host = state.plan.sites[0]
    machine.folder.mkdir(parents=True, exist_ok=True)
    if state.engines:
        engine.start(machine)
    peers.join_worker(host, machine, site.build_transport_settings(state.transport, state.bootstrap))
    if offered:
        peers.onboard(machine, host)
    return machine


def _start_relay(plan: BedLayout) -> None:
    """Start the relay and wait until it listens."""
    path = plan.run / RELAY_SOCKET
    command = [sys.executable, "-P", "-m", "dmsweb.testbed.relay", network.SLOW_INTERFACE, str(path)]
    with (plan.folder / f"{plan.prefix}relay.log").open("ab") as log:
        process = subprocess.Popen(
            [*build_netns_prefix(plan.hub), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    until = time.monotonic() + NUMBERS.testbed_end_timeout_s
    while True:
        try:
            return relay.send_delays(path, {})
        except OSError:
            if process.poll() is not None or time.monotonic() > until:
                raise Refusal(
                    "testbed_failed", f"the relay does not start: see {log.name}", status=500
                ) from None
        time.sleep(POLL_S)


def apply_links(state: BedState, links: LinkConditions) -> BedState:
    """Apply `links` to a test-bed, and save them."""
    plan = state.plan
    addresses = {machine.name: machine.address for machine in plan.machines}
    delays = {
        f"{addresses[source]} {addresses[target]}": delay
        for (first, second), delay in links.delays.items()
        for source, target in ((first, second), (second, first))
    }
    path = plan.run / RELAY_SOCKET
    try:
        relay.send_delays(path, delays)
    except OSError:
        _start_relay(plan)
        relay.send_delays(path, delays)
    network.apply_link_rules(plan, links)
    return state.save_with_links(links)


def readdress(state: BedState, machine: MachineLayout) -> BedState:
    """Give a site its other address, and start it there. Its engine and containers go on.

    A site in a home is not restarted: it has to notice the change itself.
    """
    if machine.home_kind:
        return apply_links(replace(state, plan=network.readdress(state.plan, machine)), state.links)
    if machine.is_worker or site.has_worker_nodes(state.plan, machine):
        raise Refusal(
            "testbed_fixed",
            f"{machine.name} keeps its address, because worker nodes are set up with the addresses",
            hint="choose a site without worker nodes",
            status=409,
        )
    site.kill(machine)
    state = apply_links(replace(state, plan=network.readdress(state.plan, machine)), state.links)
    start_site(state, get_machine(state, machine.name))
    return state


def remove_testbed(folder: Path) -> bool:
    """Remove the test-bed in `folder`; return False if there was none.

    Other files in the folder stay.
    """
    existed = _remove(folder)
    with suppress(OSError):
        folder.rmdir()
    return existed


def _remove(folder: Path) -> bool:
    plan = (load(folder) or BedState(BedLayout(folder, 0), False)).plan
    namespaces, files = network.list_namespaces(plan), [*folder.glob(f"{plan.prefix}*"), *folder.glob(FILE)]
    existed = bool(namespaces or files or plan.run.exists())
    cleanup.kill_processes(namespaces, rf"{plan.prefix}(?:site|host|worker)\d+")
    network.remove(plan)
    cleanup.remove_cgroups(plan.prefix)
    for path in files:
        if path.is_dir():
            _remove_socket_folder(Home(path / "home"))
            shutil.rmtree(path)
        else:
            path.unlink()
    shutil.rmtree(plan.run, ignore_errors=True)
    return existed


def _remove_socket_folder(home: Home) -> None:
    """Remove the folder with the home's sockets, if it is outside of the home because of a long path."""
    folder = home.get_socket_path("redis.sock").parent
    if folder != home.path("run"):
        shutil.rmtree(folder, ignore_errors=True)


def document(state: BedState) -> dict[str, Any]:
    """Return the sites, the worker nodes of the first one, and the cut and slow links."""
    with ThreadPoolExecutor(8) as pool:
        documents = list(
            pool.map(lambda machine: site.document(state.plan, machine, state.engines), state.plan.machines)
        )
    sites, workers = documents[: state.plan.count], documents[state.plan.count :]
    return {"sites": sites, "workers": workers, "network": state.plan.network, **state.links.document()}


def get_machine(state: BedState, name: str) -> MachineLayout:
    """Return the site or worker node of that name; raise Refusal if there is none."""
    for machine in state.plan.machines:
        if machine.name == name:
            return machine
    raise not_found("site", name)


def require_prerequisites(
    *, engines: bool, workers: bool = False, nats: bool = False, hosts: bool = False
) -> None:
    """Raise Refusal with everything that is missing."""
    reasons = [*_list_missing(engines, nats), *(_list_missing_for_workers() if workers or hosts else ())]
    reasons += _list_missing_for_hosts() if hosts else ()
    if reasons:
        raise Refusal(
            "testbed_needs",
            "a test-bed cannot run here: " + "; ".join(reason.message for reason in reasons),
            hint=reasons[0].hint,
            reasons=tuple(reasons),
            status=409,
        )


def _list_missing(engines: bool, nats: bool) -> list[Reason]:
    reasons = []
    if os.getuid() != 0:
        reasons.append(
            Reason("root", "network namespaces need root", hint=f"run it as root: sudo {DMS} testbed up ..")
        )
    for name, package in PROGRAMS.items():
        if not shutil.which(name, path=PATH):
            reasons.append(Reason(name, f"{name} is not installed", hint=f"apt-get install {package}"))
    if not Path("/dev/net/tun").exists():
        reasons.append(
            Reason(
                "tun", "/dev/net/tun is missing", hint="modprobe tun; a container needs --device /dev/net/tun"
            )
        )
    if engines and not engine.find_dockerd():
        hint = "apt-get install docker.io iptables, or --no-docker for sites without containers"
        reasons.append(Reason("dockerd", "dockerd is not installed", hint=hint))
    elif (engines or nats) and not shutil.which("iptables", path=PATH):
        reasons.append(Reason("iptables", "iptables is not installed", hint="apt-get install iptables"))
    return reasons


def _list_missing_for_workers() -> list[Reason]:
    reasons = []
    if database.find_program_folder() is None:
        reasons.append(Reason("postgres", "PostgreSQL is not installed", hint="apt-get install postgresql"))
    if not shutil.which("setpriv", path=PATH):
        reasons.append(Reason("setpriv", "setpriv is not installed", hint="apt-get install util-linux"))
    return reasons


def _list_missing_for_hosts() -> list[Reason]:
    hint = "apt-get install patroni python3-etcd etcd-server openssl"
    names = (name for name in ("patroni", "etcd", "openssl") if not shutil.which(name, path=PATH))
    reasons = [Reason(name, f"{name} is not installed", hint=hint) for name in names]
    if not cluster.FILES.is_dir():
        reasons.append(Reason("deploy", f"{cluster.FILES} is missing", hint="run it in a checkout"))
    return reasons
