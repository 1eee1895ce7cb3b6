"""`onboard`, `offboard`, `resources` and `hardware`: what a machine has, offers and uses."""

from __future__ import annotations

from collections.abc import Iterable

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from dmsweb.cli.common import answers
from dmsweb.cli.common.options import Finite
from dmsweb.cli.common.output import Output, Table, table
from dmsweb.cli.common.session import Session, about, on_node, verb
from dmsweb.cli.common.simple import says
from node.machine.rules.quantities import format_byte_size, format_cores
from node.pages.rules.formats import format_count

STORED = ("volumes", "images", "kept_containers")


def amounts_table(amounts: Iterable[tuple[str, answers.ResourcesView]]) -> Table:
    """Return a line for each named amount of resources."""
    rows = [
        [
            name,
            f"{one['cpu_cores']:g}",
            _size(one["ram_bytes"]),
            _size(one["disk_bytes"]),
            str(len(one["gpus"])),
        ]
        for name, one in amounts
    ]
    return table(["", "cores", "memory", "disk", "gpus"], rows)


def _size(bytes_: int) -> str:
    return f"{bytes_ / (1 << 30):.2f} GiB"


@verb("onboard", help="Offer a part of this machine, or change the offer. What you leave out stays as it is.")
@click.option("--cpu", "-C", type=Finite(), help="Number of cores; default: half of them.")
@click.option("--ram", "-R", help="Memory: 4GiB, 512MiB; a bare number is GiB; default: half of it.")
@click.option(
    "--disk", "-D", help="Disk for workloads: 20GiB; a bare number is GiB; default: half of what is free."
)
@click.option(
    "--gpus",
    "-G",
    default="",
    help='GPUs: "0,1", parts of them in GiB as "0:4,1:8", or "all"; default: all but integrated graphics.',
)
@click.option("--no-gpu", "-N", is_flag=True, help="Offer no GPU.")
@click.option(
    "--interruptible/--not-interruptible",
    default=None,
    help="You also use this machine: guests leave a GPU when your programs or deployments need it.",
)
@on_node
def onboard(
    session: Session,
    cpu: float | None,
    ram: str | None,
    disk: str | None,
    gpus: str,
    no_gpu: bool,
    interruptible: bool | None,
    node: str,
) -> None:
    """Invoke /dms/node/onboarding/onboard. What the caller leaves out stays as it is, or has a default."""
    options = {"cpu": cpu, "ram": ram, "disk": disk, "Interruptible": interruptible}
    given = {name: value for name, value in options.items() if value is not None}
    request = about(node, {"NoGPU": no_gpu, "GPUs": gpus, **given})
    answer = session.call("/dms/node/onboarding/onboard", request)
    offered = answer["config"]["onboarded_resources"]

    def people(out: Output) -> None:
        cpu, memory = (
            format_cores(round(offered["cpu"]["cores"] * 100)),
            format_byte_size(offered["ram"]["size"]),
        )
        gpus = format_count(len(offered["gpus"]), "GPU") if offered["gpus"] else "no GPU"
        out.line(
            f"onboarded: {cpu}, {memory} of memory, {format_byte_size(offered['disk']['size'])} of disk, {gpus}"
        )
        for note in answer.get("notes") or ():
            out.line(note)
        out.line(f"{DMS} resources shows how much of it is used")

    session.show(answer, people)


@verb(
    "offboard", help="Withdraw this machine's offer and remove its kept containers; refused while work runs."
)
@on_node
@says("/dms/node/onboarding/offboard", Node="node")
def offboard(node: str) -> str:
    return f"offboarded; {node or 'the machine'} offers nothing now"


@verb("resources", help="Show onboarded, committed, allocated and free resources.")
@on_node
def resources(session: Session, node: str) -> None:
    """Read the ledger of a node."""
    known = session.get("/nodes/", ordering="created_at")["items"]
    nodes = [
        item for item in known if not node or node in (item["name"], item["peer_id"], item["did"], item["id"])
    ]
    if not nodes and known:
        raise not_found("node", node)
    if not nodes:
        raise Refusal(
            "not_found",
            "this site has no node that you may see",
            status=404,
            hint=f"{DMS} cap grant gives the rights",
        )
    ledger: dict[str, answers.ResourcesView] = session.get(f"/nodes/{nodes[0]['id']}/ledger/")

    def people(out: Output) -> None:
        names = ("onboarded", "committed", "allocated", *STORED, "free", "used_by_others")
        # A site of an earlier release does not send all of them.
        out.table(amounts_table((name.replace("_", " "), ledger[name]) for name in names if ledger.get(name)))
        if (kept := ledger.get("kept_containers")) and kept.get("disk_bytes"):
            out.line(f"kept containers go with their deployments: {DMS} get allocations --sort=-kept_bytes")

    session.show(ledger, people)


@verb("hardware", help="Show this machine's hardware and its current use.")
@on_node
def hardware(session: Session, node: str) -> None:
    """Invoke /dms/node/hardware/spec and /usage."""
    document = {
        "spec": session.call("/dms/node/hardware/spec", about(node)),
        "usage": session.call("/dms/node/hardware/usage", about(node)),
    }
    session.show(document, lambda out: out.json(document))
