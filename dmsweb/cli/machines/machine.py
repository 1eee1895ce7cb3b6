"""`onboard`, `offboard`, `resources` and `hardware`: what a machine has, offers and uses."""

from collections.abc import Iterable

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.impact import can_prompt
from dmsweb.cli.common.options import FiniteNumber
from dmsweb.cli.common.output import Output, Table, build_table
from dmsweb.cli.common.session import (
    Session,
    build_node_request,
    cli_command,
    make_yes_option,
    target_node_option,
)
from dmsweb.client import answers
from node.machines.rules.desktop import KEEP_AWAKE_EFFECT
from node.machines.rules.quantities import format_byte_size, format_cores
from node.pages.rules.formats import format_count

STORED = ("volumes", "images", "kept_containers", "guest_results")


def build_resources_table(amounts: Iterable[tuple[str, answers.ResourcesView]]) -> Table:
    """Return a line for each named amount of resources."""
    rows = [
        [
            name,
            f"{amount['cpu_cores']:g}",
            _format_gibibytes(amount["ram_bytes"]),
            _format_gibibytes(amount["disk_bytes"]),
            str(len(amount["gpus"])),
        ]
        for name, amount in amounts
    ]
    return build_table(["", "cores", "memory", "disk", "gpus"], rows)


def _format_gibibytes(bytes_: int) -> str:
    return f"{bytes_ / (1 << 30):.2f} GiB"


@cli_command(
    "onboard", help="Offer a part of this machine, or change the offer. What you leave out stays as it is."
)
@click.option("--cpu", "-C", type=FiniteNumber(), help="Number of cores; default: half of them.")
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
    help="You also use this machine: guests leave a GPU when your programs or deployments need it. "
    "Default: yes, in the first offer of a machine with a screen.",
)
@click.option(
    "--keep-awake/--no-keep-awake",
    default=None,
    help="Block sleep while work runs on mains power. Default: on a machine with a screen, you are asked once.",
)
@target_node_option
def onboard(
    session: Session,
    cpu: float | None,
    ram: str | None,
    disk: str | None,
    gpus: str,
    no_gpu: bool,
    interruptible: bool | None,
    keep_awake: bool | None,
    node: str,
) -> None:
    """Invoke /dms/node/onboarding/onboard. What the caller leaves out stays as it is, or has a default."""
    options = {"cpu": cpu, "ram": ram, "disk": disk, "Interruptible": interruptible, "KeepAwake": keep_awake}
    changes = {name: value for name, value in options.items() if value is not None}
    request = build_node_request(node, {"NoGPU": no_gpu, "GPUs": gpus, **changes})
    response = session.call("/dms/node/onboarding/onboard", request)
    session.show(response, lambda out: out.print_line(_describe_offer(response)))
    _ask_to_keep_awake(session, response, node)


def _ask_to_keep_awake(session: Session, response: answers.OnboardResponse, node: str = "") -> None:
    """Ask an owner who has not decided yet, and store the answer. A script only gets a note."""
    if not response.get("ask_keep_awake") or session.json:
        return
    if not can_prompt(session):
        session.output.log(
            f"this machine may suspend while work runs; {DMS} machines onboard --keep-awake prevents that"
        )
        return
    session.output.log(f"\nWork can keep this machine awake. {KEEP_AWAKE_EFFECT}")
    keep_awake = click.confirm("Keep it awake while work runs?", default=True, err=True)
    session.call("/dms/node/onboarding/onboard", build_node_request(node, {"KeepAwake": keep_awake}))


def _describe_offer(response: answers.OnboardResponse) -> str:
    offered = response["config"]["onboarded_resources"]
    cpu = format_cores(round(offered["cpu"]["cores"] * 100))
    memory, disk = format_byte_size(offered["ram"]["size"]), format_byte_size(offered["disk"]["size"])
    gpus = format_count(len(offered["gpus"]), "GPU") if offered["gpus"] else "no GPU"
    lines = [
        f"onboarded: {cpu}, {memory} of memory, {disk} of disk, {gpus}",
        *(response.get("notes") or ()),
        f"{DMS} machines resources shows how much of it is used",
    ]
    return "\n".join(lines)


def propose_onboarding(session: Session) -> None:
    """Ask the owner of a pooling site that offers no machine whether to lend this one. A script only gets a note."""
    if session.json:
        return
    session.output.log("\nThis site offers no machine yet, so it can borrow, but not lend.")
    question = "Lend half of this machine's cores, memory and free disk, and its GPUs?"
    if not (can_prompt(session) and click.confirm(question, default=True, err=True)):
        session.output.log(f"{DMS} machines onboard offers this machine")
        return
    try:
        response = session.call("/dms/node/onboarding/onboard")
        session.output.log(_describe_offer(response))
        _ask_to_keep_awake(session, response)
    except Refusal as refusal:
        # The invitation or the agreement stands, so the command has not failed.
        session.output.log(f"warning: {refusal.detail_with_hint}")


@cli_command(
    "offboard", help="Withdraw this machine's offer and remove its kept containers; refused while work runs."
)
@target_node_option
@make_yes_option("Do not ask before the files of kept containers are deleted.")
@call_and_print("/dms/node/onboarding/offboard", Node="node")
def offboard(node: str) -> str:
    return f"offboarded; {node or 'the machine'} offers nothing now"


@cli_command("resources", help="Show onboarded, committed, allocated and free resources.")
@target_node_option
def resources(session: Session, node: str) -> None:
    """Read the ledger of a node."""
    visible_nodes = session.get("/nodes/", ordering="created_at")["items"]
    nodes = [
        item
        for item in visible_nodes
        if not node or node in (item["name"], item["peer_id"], item["did"], item["id"])
    ]
    if not nodes and visible_nodes:
        raise not_found("node", node)
    if not nodes:
        raise Refusal(
            "not_found",
            "this site has no node that you may see",
            status=404,
            hint=f"{DMS} people cap grant gives the rights",
        )
    ledger: dict[str, answers.ResourcesView] = session.get(f"/nodes/{nodes[0]['id']}/ledger/")

    def render(out: Output) -> None:
        names = ("onboarded", "committed", "allocated", *STORED, "free", "used_by_others")
        out.print_table(
            build_resources_table(
                (name.replace("_", " "), ledger[name]) for name in names if ledger.get(name)
            )
        )
        if (kept := ledger.get("kept_containers")) and kept.get("disk_bytes"):
            out.print_line(
                f"kept containers go with their deployments: {DMS} deployments get allocations --sort=-kept_bytes"
            )

    session.show(ledger, render)


@cli_command("hardware", help="Show this machine's hardware and its current use.")
@target_node_option
def hardware(session: Session, node: str) -> None:
    """Invoke /dms/node/hardware/spec and /usage."""
    document = {
        "spec": session.call("/dms/node/hardware/spec", build_node_request(node)),
        "usage": session.call("/dms/node/hardware/usage", build_node_request(node)),
    }
    session.show(document, lambda out: out.print_json(document))
