"""`testbed`: runs real sites in network namespaces of this machine, and cuts or slows the links between them."""

from __future__ import annotations

from typing import Any

import click

from capabilities.config.numbers import NUMBERS
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.testbed import bed, engine, site
from dmsweb.testbed import release as releases
from dmsweb.testbed.rules import links
from dmsweb.testbed.rules.plan import HOSTS, SITES_MAX, WORKERS_MAX, nats_parse
from dmsweb.testbed.state import State, folder_of, load, loaded, locked

testbed = verbs(
    "testbed", help="Run real sites in network namespaces of this machine, to test failures; needs root."
)
DELAY = click.FloatRange(0, NUMBERS.testbed_delay_max_ms)


@verb(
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
) -> None:
    """Start the sites and wait until each is ready and knows the others."""
    try:
        revision, older = releases.parse(release) if release else ("", 0)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--release") from None
    if older >= nodes:
        raise click.BadParameter(f"at least one of {nodes} sites runs this release", param_hint="--release")
    try:
        nats = nats_parse(nat, nodes)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--nat") from None
    if "site1" in nats and (workers or hosts > 1 or transport == "libp2p"):
        raise click.BadParameter("worker nodes and libp2p need site1 in the open", param_hint="--nat")
    folder = folder_of(session.home)
    with locked(folder):
        state = bed.up(
            folder,
            nodes,
            engines=docker,
            delay_ms=latency,
            say=session.output.log,
            workers=workers,
            offered=onboard,
            transport=transport,
            revision=revision,
            older=older,
            nats=nats,
            lans=lans,
            hosts=hosts,
        )
    _show(session, state)


@verb("status", help="Show the sites, and which links are cut or slow.", group=testbed)
def status(session: Session) -> None:
    """Show the test-bed. Without one, the lists are empty."""
    state = load(folder_of(session.home))
    if state is None:
        session.show({"sites": [], "workers": []}, "no test-bed is running")
        return
    _show(session, state)


@verb("partition", help="Cut every link between groups of sites, such as site1|site2,site3.", group=testbed)
@click.argument("sides")
def partition(session: Session, sides: str) -> None:
    """Cut the links between the groups, and restore links that an earlier partition cut."""
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        cut = links.partition(sides, [one.name for one in state.plan.machines])
        state = bed.change(state, state.links.cut(cut))
    _show_links(session, state)


@verb("heal", help="Restore every cut link; slow links stay slow.", group=testbed)
def heal(session: Session) -> None:
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        state = bed.change(state, state.links.cut(()))
    _show_links(session, state)


@verb(
    "slow",
    help="Delay a link (site1-site2) or all links of a site by MS milliseconds; 0 ends it.",
    group=testbed,
)
@click.argument("link")
@click.argument("ms", type=DELAY)
def slow(session: Session, link: str, ms: float) -> None:
    """Delay each packet in one direction by that time, so that a round trip takes twice as much longer."""
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        named = links.ends(link, [one.name for one in state.plan.machines])
        state = bed.change(state, state.links.slowed(named, ms))
    _show_links(session, state)


@verb("kill", help="Kill all processes of a site or worker; its containers and files stay.", group=testbed)
@click.argument("name")
@click.option(
    "--machine", is_flag=True, help="Simulate a power failure: also kill its Docker Engine and containers."
)
@click.option("--engine", "only_engine", is_flag=True, help="Kill only its Docker Engine.")
def kill(session: Session, name: str, machine: bool, only_engine: bool) -> None:
    """Kill the processes without an orderly stop."""
    if machine and only_engine:
        raise click.UsageError("give --machine or --engine, not both")
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        one = bed.named(state, name)
        (site.kill_machine if machine else engine.kill if only_engine else site.kill)(one)
    what = f"the engine of {name}" if only_engine else name
    session.show({"killed": name, "machine": machine}, f"killed {what}")


@verb("readdress", help="Give a site, or its router, another address, and restart the site.", group=testbed)
@click.argument("name")
def readdress(session: Session, name: str) -> None:
    """Change the address under its running containers. A second call gives the first address back."""
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        state = bed.readdress(state, bed.named(state, name))
        document = site.document(state.plan, bed.named(state, name), state.engines)
    session.show(document, f"{name} is {document['state']} {document['url']}")


@verb("start", help="Start a killed site or worker again, with its old home.", group=testbed)
@click.argument("name")
def start(session: Session, name: str) -> None:
    """Start the site, and its engine if that does not run. Leave a running site alone."""
    with locked(folder_of(session.home)):
        state = loaded(folder_of(session.home))
        one = bed.named(state, name)
        document = site.document(state.plan, one, state.engines)
        if document["state"] == "down" or not document["engine"]:
            bed.site_start(state, one)
        document = site.document(state.plan, one, state.engines)
    session.show(document, f"{name} is {document['state']} {document['url']}".rstrip())


@verb("down", help="Remove the test-bed: processes, namespaces, containers and files.", group=testbed)
def down(session: Session) -> None:
    """Remove the test-bed, including remains of a command that crashed. Do nothing if there is none."""
    folder = folder_of(session.home)
    with locked(folder):
        removed = bed.down(folder)
    session.show({"removed": removed}, "removed" if removed else "there was no test-bed")


def _show(session: Session, state: State) -> None:
    document = bed.document(state)
    session.show(document, lambda out: _people(out, document))


def _people(out: Output, document: dict[str, Any]) -> None:
    rows = [
        [
            one["name"],
            "leads" if one["leads"] else one["state"],
            one["url"],
            "answers" if one["engine"] else "none",
            one["home"],
            one["netns"],
        ]
        for one in (*document["sites"], *document["workers"])
    ]
    out.table(table(["machine", "state", "url", "engine", "home", "namespace"], rows))
    _people_links(out, document)


def _show_links(session: Session, state: State) -> None:
    document = state.links.document()
    session.show(document, lambda out: _people_links(out, document))


def _people_links(out: Output, document: dict[str, Any]) -> None:
    for ends in document["cuts"]:
        out.line(f"cut: {' - '.join(ends)}")
    for one in document["slow"]:
        out.line(f"slow: {' - '.join(one['link'])}, {one['delay_ms']:g} ms one way")
    if not document["cuts"] and not document["slow"]:
        out.line("no link is cut or slow")
