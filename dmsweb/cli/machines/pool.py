"""`machines`: lists the pool, as the page Machines does."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.options import FiniteNumber
from dmsweb.cli.common.output import Output, build_table, format_age
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers
from dmsweb.client.machines import fetch_pool
from dmsweb.client.session import get_site_field
from node.pages.rules.formats import describe_connection, format_core_number, format_gib
from node.pages.rules.states import get_state_label

HEADERS = (
    "machine",
    "owner",
    "state",
    "free gpus",
    "free cores",
    "free GiB",
    "answered",
    "price for an hour",
)


@cli_command("list", help="List your own and lent machines, with their free capacity and prices.")
@click.option("--gpu", is_flag=True, help="Only machines with a free GPU.")
@click.option("--no-charge", is_flag=True, help="Only machines that cost nothing.")
@click.option(
    "--cores",
    "least",
    type=FiniteNumber(0),
    default=0,
    help="Only machines with at least this many free cores.",
)
@click.option(
    "--memory",
    type=FiniteNumber(0),
    default=0,
    metavar="GIB",
    help="Only machines with at least this much free memory.",
)
def machines(session: Session, gpu: bool, no_charge: bool, least: float, memory: float) -> None:
    """Invoke /dms/node/deployment/plan/machines."""
    filters = {"GPU": gpu, "NoCharge": no_charge, "Cores": least, "MemoryGiB": memory}
    pool = fetch_pool(session, filters)
    # The pool of a joined site is its owner's matter.
    suggests_pooling = not (any(filters.values()) or any(site.name for site in session.sites))
    session.show(pool, lambda out: _print_pool(out, pool, suggests_pooling=suggests_pooling))


def _print_pool(out: Output, answer: answers.PoolResponse, *, suggests_pooling: bool) -> None:
    out.wide = True  # a price that is cut would mislead
    site_machines = [(site, pool_machine) for site in answer["Sites"] for pool_machine in site["Machines"]]
    notes = [_list_notes(machine) for _, machine in site_machines]
    out.print_listing(build_table(HEADERS, [_build_machine_row(*pair) for pair in site_machines]), notes)
    for site in answer["Sites"]:
        if site["Why"]:
            out.print_line(f"{site['Name']} is {_get_silent_state(site)}: {site['Why']}")
        elif site.get("Path"):
            connection = describe_connection(site["Path"], site.get("RTTMilliseconds"))
            out.print_line(f"connection to {site['Name']}: {connection}")
    if answer["OwnOnly"]:
        out.print_line(f"no lent machine is listed: {answer['OwnOnly']}")
    elif suggests_pooling and not any(site["DID"] for site in answer["Sites"]):
        out.print_line(f"no other site lends to this one; {DMS} machines invite --pool invites one")


def _get_silent_state(site: answers.PoolSite) -> str:
    return "offline" if site.get("Offline") else "unreachable"


def _list_notes(machine: answers.PoolMachine) -> list[str]:
    notes = [machine["Why"], *map(_describe_gpus, machine["GPUs"])]
    if machine.get("Interruptible"):
        notes.append("interruptible: guests leave a GPU when its owner uses it")
    return notes


def _build_machine_row(site: answers.PoolSite, machine: answers.PoolMachine) -> list[str]:
    reports_capacity = "CenticoresFree" in machine
    gpus = (f"{kind['Free']} of {kind['Offered']} {kind['Name']}" for kind in machine["GPUs"])
    return [
        machine["Name"],
        site["Name"] if site["DID"] or get_site_field(site) else "your site",
        get_state_label(machine["State"] if site["Current"] else _get_silent_state(site)),
        ", ".join(gpus),
        _format_free_of_offered(
            format_core_number(machine["CenticoresFree"]), format_core_number(machine.get("Centicores") or 0)
        )
        if reports_capacity
        else "",
        _format_free_of_offered(
            format_gib(machine["MemoryFreeBytes"]), format_gib(machine.get("MemoryBytes") or 0)
        )
        if reports_capacity
        else "",
        f"{format_age(site['AnsweredAt'])} ago" if "AnsweredAt" in site else "",
        machine["Price"] or ("no charge" if reports_capacity else ""),
    ]


def _describe_gpus(kind: answers.PoolGpus) -> str:
    details = {
        "{} GiB": kind["VRAMBytes"] and format_gib(kind["VRAMBytes"]),
        "driver {}": kind.get("Driver"),
        "CUDA {}": kind.get("CUDA"),
        "compute capability {}": kind.get("ComputeCapability"),
        "its owner uses {}": kind.get("UsedByOwner"),
        "{} faulty": kind.get("Faulty"),
    }
    description = ", ".join(pattern.format(value) for pattern, value in details.items() if value)
    return description and f"{kind['Name']}: {description}"


def _format_free_of_offered(free: str, offered: str) -> str:
    return free if offered == "0" else f"{free} of {offered}"
