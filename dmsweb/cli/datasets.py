"""The verbs of `volumes` that publish, list and withdraw datasets."""

import time
from collections.abc import Callable
from functools import wraps
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import Cells, call_and_print_table
from dmsweb.cli.common.output import TransferProgress
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.volumes.volume import volume, volume_selector_options
from dmsweb.client import answers
from dmsweb.client.volumes.lookup import build_volume_selector
from dmsweb.client.waiting import sleep_before_next_poll
from node.machines.rules.quantities import format_mebibytes

LIST: Final = "/dms/node/volume/list/datasets"


def audience_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that say who may mount a dataset. The verb gets the members of the request as `audience`."""

    @click.option("--team", metavar="ORG/TEAM", help="The members of this team may mount it.")
    @click.option("--site", is_flag=True, help="Everybody on this site may mount it.")
    @click.option(
        "--only-me", is_flag=True, help="Nobody else may mount it. This is the default for a new dataset."
    )
    @click.option(
        "--lent-machines/--own-machines",
        default=None,
        help="Whether it may go to machines of other sites, whose owners can read it. "
        "By default, a new dataset may not.",
    )
    @wraps(command)
    def wrapper(
        *args: object,
        team: str | None,
        site: bool,
        only_me: bool,
        lent_machines: bool | None,
        **others: object,
    ) -> None:
        if bool(team) + site + only_me > 1:
            raise click.UsageError("choose one of --team, --site and --only-me")
        who = {"Team": team or "", "Site": site} if team or site or only_me else {}
        command(
            *args, audience=who | ({} if lent_machines is None else {"LentMachines": lent_machines}), **others
        )

    return wrapper


def _describe_audience(item: answers.DatasetItem) -> str:
    whom = "everybody here" if item["Site"] else item["Team"] or "its owner"
    return whom + (", also on lent machines" if item["LentMachines"] else "")


@cli_command(
    "publish",
    help="Publish the files of a volume as the next version of a dataset, which many mount read-only on any machine: "
    f"{DMS} run --dataset NAME:/data.",
    group=volume,
)
@volume_selector_options
@click.option(
    "--as", "new_name", default="", metavar="NAME", help="The name of the dataset; default: the volume's."
)
@click.option(
    "--wait", is_flag=True, help="Show the progress until it can be mounted. Ctrl-C ends only the waiting."
)
@audience_options
def publish(
    session: Session,
    name: str,
    node: str,
    owner: str,
    number: int | None,
    new_name: str,
    wait: bool,
    audience: dict[str, object],
) -> None:
    """Invoke /dms/node/volume/dataset/publish, then read its progress from the list."""
    request = build_volume_selector(name, number, Node=node, Owner=owner, As=new_name) | audience
    item, started_at = session.call("/dms/node/volume/dataset/publish", request), time.monotonic()
    with TransferProgress(session.output, "publishing") as progress:
        while wait and item["State"] == "publishing":
            sleep_before_next_poll(started_at)
            (item,) = session.call(LIST, {"ID": item["ID"]})["Datasets"]
            progress.add(item["SizeBytes"] - progress.done)
    version = f"{item['Name']}@{item['Version']}"
    if item["State"] == "failed":
        raise Refusal("not_published", f"{version} is not published: {item['Note']}", status=409)
    if item["Note"]:
        session.output.log(item["Note"])
    status = f"({format_mebibytes(item['SizeBytes'])}) is published" if wait else "is being published"
    session.show(item, f"{version} {status} for {_describe_audience(item)}")


@cli_command("datasets", help="List the datasets that you may mount, with their versions.", group=volume)
@call_and_print_table(
    "/dms/node/volume/list/datasets",
    "Datasets",
    paged=True,
    empty=f"no datasets; {DMS} volumes publish NAME makes one of a volume",
)
def datasets(item: answers.DatasetItem) -> Cells:
    return {
        "dataset": f"{item['Name']}@{item['Version']}",
        "size": format_mebibytes(item["SizeBytes"]),
        "owner": item["OwnerName"],
        "for": _describe_audience(item),
        "copies on": ", ".join(item["Copies"]) or "-",
        "note": ": ".join(filter(None, ("" if item["State"] == "ready" else item["State"], item["Note"]))),
    }


@cli_command(
    "audience",
    help="Change who may mount a dataset, and on whose machines. Running workloads continue.",
    group=volume,
)
@click.argument("name")
@audience_options
def audience_set(session: Session, name: str, audience: dict[str, object]) -> None:
    item = session.call("/dms/node/volume/dataset/audience", {"Name": name, **audience})
    session.show(item, f"{item['Name']} is for {_describe_audience(item)}")


@cli_command(
    "withdraw",
    help="Withdraw a dataset, or NAME@VERSION. "
    "New workloads cannot mount it, and its files are deleted once nothing uses them.",
    group=volume,
)
@click.argument("name")
def withdraw(session: Session, name: str) -> None:
    dataset, at, number = name.partition("@")
    if at and not (number.isascii() and number.isdecimal()):
        raise click.UsageError(f"{number!r} is no number of a version; {DMS} volumes datasets lists them")
    request = {"Name": dataset, **({"Version": int(number)} if at else {})}
    session.show(session.call("/dms/node/volume/dataset/withdraw", request), f"{name} is withdrawn")
