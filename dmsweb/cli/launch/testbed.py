"""`testbed`: runs real sites in network namespaces of this machine, and cuts or slows the links between them."""

import os
from typing import Any

import click
from click.core import ParameterSource

from capabilities.config.numbers import NUMBERS
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.testbed import bed, engine, rules, site
from dmsweb.testbed import release as releases
from dmsweb.testbed.rules import HOSTS, SITES_MAX, WORKERS_MAX, HomeKind, parse_homes, parse_nat_options
from dmsweb.testbed.stand_ins.processes import build_iroh_relay
from dmsweb.testbed.state import (
    BedState,
    get_testbed_folder,
    load,
    lock_testbed,
    require_running_homes,
    require_running_testbed,
)

testbed = create_command_group(
    "testbed", help="Run real sites in network namespaces of this machine, to test failures; needs root."
)
DELAY = click.FloatRange(0, NUMBERS.testbed_delay_max_ms)
NOT_WITH_HOMES = ("nodes", "workers", "hosts", "transport", "nat")


@cli_command(
    "up",
    help="Create sites that know each other, each with its own network, database and Docker Engine.",
    group=testbed,
)
@click.option(
    "--nodes", "-n", type=click.IntRange(1, SITES_MAX), default=3, show_default=True, help="Number of sites."
)
@click.option(
    "--latency", type=DELAY, default=0.0, metavar="MS", help="Delay of every link in one direction."
)
@click.option("--docker/--no-docker", default=True, help="Whether each site has a Docker Engine.")
@click.option(
    "--workers",
    type=click.IntRange(0, WORKERS_MAX),
    default=0,
    help="Number of worker nodes of the first site: worker1, worker2, ..",
)
@click.option(
    "--hosts",
    type=click.Choice([1, HOSTS]),
    default=1,
    help="With 3, the first site also has host2 and host3, and a database under Patroni.",
)
@click.option("--onboard/--no-onboard", default=True, help="Whether to onboard the worker nodes at once.")
@click.option(
    "--transport",
    type=click.Choice(["https", "libp2p", "both"]),
    default="https",
    show_default=True,
    help="Transport between the sites. With libp2p, each site gets only the address of the first one.",
)
@click.option(
    "--release",
    default="",
    metavar="REVISION:COUNT",
    help="Let the last COUNT sites run an earlier release: a git revision, or a .tar.gz of its files.",
)
@click.option(
    "--nat",
    multiple=True,
    metavar="SITE[=KIND]",
    help="Put a site behind a router that forwards only the site's own port. KIND is cone (default) or symmetric.",
)
@click.option("--lans", is_flag=True, help="Give each machine a local network and a default route.")
@click.option(
    "--homes",
    "home_kinds",
    default="",
    metavar="KIND,..",
    help="Create one site for each KIND, with default settings and not pooled. KIND is public, upnp, nat, symmetric, "
    "no-udp, or same for the network of the site before it.",
)
@click.option(
    "--bare", is_flag=True, help="With --homes: hide all programs that the README does not ask for."
)
def up(
    session: Session,
    nodes: int,
    latency: float,
    docker: bool,
    workers: int,
    hosts: int,
    onboard: bool,
    transport: str,
    release: str,
    nat: tuple[str, ...],
    lans: bool,
    home_kinds: str,
    bare: bool,
) -> None:
    """Start the sites and wait until each is ready and knows the others."""
    homes = _parse_homes_option(home_kinds) if home_kinds else ()
    if bare and not homes:
        raise click.UsageError("--bare needs --homes")
    nodes = len(homes) or nodes
    try:
        revision, older = releases.parse(release) if release else ("", 0)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--release") from None
    if older >= nodes:
        raise click.BadParameter(f"at least one of {nodes} sites runs this release", param_hint="--release")
    try:
        nats = parse_nat_options(nat, nodes)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--nat") from None
    if "site1" in nats and (workers or hosts > 1 or transport == "libp2p"):
        raise click.BadParameter("worker nodes and libp2p need site1 in the open", param_hint="--nat")
    folder = get_testbed_folder(session.home)
    with lock_testbed(folder):
        state = bed.create_testbed(
            folder,
            nodes,
            engines=docker,
            delay_ms=latency,
            report=session.output.log,
            workers=workers,
            offered=onboard,
            transport=transport,
            revision=revision,
            older=older,
            nats=nats,
            lans=lans,
            hosts=hosts,
            homes=homes,
            bare=bare,
        )
    _show_state(session, state)


def _parse_homes_option(text: str) -> tuple[HomeKind, ...]:
    context = click.get_current_context()
    for name in NOT_WITH_HOMES:
        if context.get_parameter_source(name) != ParameterSource.DEFAULT:
            raise click.UsageError(f"give --homes or --{name}, not both")
    try:
        return parse_homes(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--homes") from None


@cli_command("run", help="Run a command of dms on the machine of a site in a home.", group=testbed)
@click.argument("name")
@click.argument("arguments", nargs=-1, required=True)
def run(session: Session, name: str, arguments: tuple[str, ...]) -> None:
    """Replace this process with the command, so that it gets the terminal and the signals."""
    state = require_running_homes(get_testbed_folder(session.home))
    machine = bed.get_machine(state, name)
    code = state.find_release(machine)
    command = site.build_home_command(machine, arguments, code)
    os.execvpe(command[0], command, site.build_home_environment(machine, code))  # noqa: S606


@cli_command("relay", help="Stop or start the stand-in for iroh's relay between homes.", group=testbed)
@click.argument("action", type=click.Choice(["stop", "start"]))
def relay(session: Session, action: str) -> None:
    with lock_testbed(get_testbed_folder(session.home)):
        iroh_relay = build_iroh_relay(require_running_homes(get_testbed_folder(session.home)).plan)
        if action == "start":
            iroh_relay.start()
        else:
            iroh_relay.stop()
    session.show(
        {"running": action == "start"}, "the relay runs" if action == "start" else "stopped the relay"
    )


@cli_command("status", help="Show the sites, and which links are cut or slow.", group=testbed)
def status(session: Session) -> None:
    """Show the test-bed. Without one, the lists are empty."""
    state = load(get_testbed_folder(session.home))
    if state is None:
        session.show({"sites": [], "workers": []}, "no test-bed is running")
        return
    _show_state(session, state)


@cli_command(
    "partition", help="Cut every link between groups of sites, such as site1|site2,site3.", group=testbed
)
@click.argument("sides")
def partition(session: Session, sides: str) -> None:
    """Cut the links between the groups, and restore links that an earlier partition cut."""
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        cut = rules.parse_partition(sides, [machine.name for machine in state.plan.machines])
        state = bed.apply_links(state, state.links.with_cuts(cut))
    _show_links(session, state)


@cli_command("heal", help="Restore every cut link; slow links stay slow.", group=testbed)
def heal(session: Session) -> None:
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        state = bed.apply_links(state, state.links.with_cuts(()))
    _show_links(session, state)


@cli_command(
    "slow",
    help="Delay a link (site1-site2) or all links of a site by MS milliseconds; 0 ends it.",
    group=testbed,
)
@click.argument("link")
@click.argument("ms", type=DELAY)
def slow(session: Session, link: str, ms: float) -> None:
    """Delay each packet in one direction by that time, so that a round trip takes twice as much longer."""
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        endpoints = rules.parse_link_pairs(link, [machine.name for machine in state.plan.machines])
        state = bed.apply_links(state, state.links.with_delay(endpoints, ms))
    _show_links(session, state)


@cli_command(
    "kill", help="Kill all processes of a site or worker; its containers and files stay.", group=testbed
)
@click.argument("name")
@click.option(
    "--machine", is_flag=True, help="Simulate a power failure: also kill its Docker Engine and containers."
)
@click.option("--engine", "only_engine", is_flag=True, help="Kill only its Docker Engine.")
def kill(session: Session, name: str, machine: bool, only_engine: bool) -> None:
    """Kill the processes without an orderly stop."""
    if machine and only_engine:
        raise click.UsageError("give --machine or --engine, not both")
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        target = bed.get_machine(state, name)
        (site.kill_machine if machine else engine.kill if only_engine else site.kill)(target)
    what = f"the engine of {name}" if only_engine else name
    session.show({"killed": name, "machine": machine}, f"killed {what}")


@cli_command(
    "readdress",
    help="Give a site, or its router, another address. Sites outside homes restart.",
    group=testbed,
)
@click.argument("name")
def readdress(session: Session, name: str) -> None:
    """Change the address under its running containers. A second call gives the first address back."""
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        state = bed.readdress(state, bed.get_machine(state, name))
        document = site.document(state.plan, bed.get_machine(state, name), state.engines)
    session.show(document, f"{name} is {document['state']} {document['url']}")


@cli_command("start", help="Start a killed site or worker again, with its old home.", group=testbed)
@click.argument("name")
def start(session: Session, name: str) -> None:
    """Start the site, and its engine if that does not run. Leave a running site alone."""
    with lock_testbed(get_testbed_folder(session.home)):
        state = require_running_testbed(get_testbed_folder(session.home))
        machine = bed.get_machine(state, name)
        document = site.document(state.plan, machine, state.engines)
        if document["state"] == "down" or not document["engine"]:
            bed.start_site(state, machine)
        document = site.document(state.plan, machine, state.engines)
    session.show(document, f"{name} is {document['state']} {document['url']}".rstrip())


@cli_command("down", help="Remove the test-bed: processes, namespaces, containers and files.", group=testbed)
def down(session: Session) -> None:
    """Remove the test-bed, including remains of a command that crashed. Do nothing if there is none."""
    folder = get_testbed_folder(session.home)
    with lock_testbed(folder):
        removed = bed.remove_testbed(folder)
    session.show({"removed": removed}, "removed" if removed else "there was no test-bed")


def _show_state(session: Session, state: BedState) -> None:
    document = bed.document(state)
    session.show(document, lambda out: _print_machines(out, document))


def _print_machines(out: Output, document: dict[str, Any]) -> None:
    rows = [
        [
            machine["name"],
            "leads" if machine["leads"] else machine["state"],
            machine["url"],
            "answers" if machine["engine"] else "none",
            machine["home"],
            machine["netns"],
        ]
        for machine in (*document["sites"], *document["workers"])
    ]
    out.print_table(build_table(["machine", "state", "url", "engine", "home", "namespace"], rows))
    _print_links(out, document)


def _show_links(session: Session, state: BedState) -> None:
    document = state.links.document()
    session.show(document, lambda out: _print_links(out, document))


def _print_links(out: Output, document: dict[str, Any]) -> None:
    for ends in document["cuts"]:
        out.print_line(f"cut: {' - '.join(ends)}")
    for slow_link in document["slow"]:
        out.print_line(f"slow: {' - '.join(slow_link['link'])}, {slow_link['delay_ms']:g} ms one way")
    if not document["cuts"] and not document["slow"]:
        out.print_line("no link is cut or slow")
