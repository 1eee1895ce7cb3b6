"""`vm`: starts a virtual machine without an ensemble, lists them, and presses their power buttons."""

from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.text.shorthand import ShorthandError
from deployments.ensemble.workload.files import is_http_url
from deployments.ensemble.workload.virtual_machine import FULL_NAME
from dmsweb.cli.common.behavior_commands import Cells, call_and_print, call_and_print_table
from dmsweb.cli.common.options import FiniteNumber, RenewedTimeout
from dmsweb.cli.common.output import Output, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.common.text_files import read_text
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.cli.deployments.waiting import wait_for_deployment
from dmsweb.cli.vms.image import image, require_image_checksum
from dmsweb.client import answers
from dmsweb.client.single_task import parse_port_option
from dmsweb.client.uploads.upload import upload_path
from node.pages.rules.states import get_state_label

vm = create_command_group("vm", help="Start, list and stop virtual machines, and keep images for them.")
vm.add_command(image)


@cli_command(
    "start",
    help="Start a virtual machine from a disk image: the name of one on the site, a file, or a web address.",
    group=vm,
)
@click.argument("source", metavar="IMAGE")
@click.option("--name", default="vm", show_default=True, help="Its name, a valid host name.")
@click.option("--cpu", type=FiniteNumber(), default=1, show_default=True, help="Number of cores.")
@click.option("--ram", default="2GiB", show_default=True, help="Memory; a bare number is GiB.")
@click.option("--disk", default="10GiB", show_default=True, help="Disk; a bare number is GiB.")
@click.option(
    "--port",
    "-p",
    "ports",
    multiple=True,
    metavar="[PUB:]PRIV",
    help="Publish a port; without PUB, the node chooses a free one. May be repeated; default: 22.",
)
@click.option(
    "--ssh-key",
    "keys",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    multiple=True,
    metavar="FILE",
    help="A public key that can log in. May be repeated; default: ~/.ssh/id_*.pub.",
)
@click.option(
    "--user-data",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    default=None,
    metavar="FILE",
    help="Instructions for cloud-init at the first boot.",
)
@click.option(
    "--checksum", default="", metavar="SUM", help="Checksum of an image from the web: sha256:.. or sha512:.."
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait until it runs.")
@accept_price_option
def start(
    session: Session,
    source: str,
    name: str,
    cpu: float,
    ram: str,
    disk: str,
    ports: tuple[str, ...],
    keys: tuple[Path, ...],
    user_data: Path | None,
    checksum: str,
    detach: bool,
    yes: bool,
) -> None:
    params: dict[str, Any] = {"image": _resolve_image(session, source, checksum)}
    if checksum:
        params["checksum"] = checksum
    key_files = keys or tuple(sorted(Path.home().glob(".ssh/id_*.pub")))
    if key_files:
        params["ssh_keys"] = [read_text(key).strip() for key in key_files]
    if user_data is not None:
        params["user_data"] = read_text(user_data)
    execution = {
        "JobID": name,
        "EngineSpec": {"type": "vm", "params": params},
        "Resources": {"cpu": {"cores": cpu}, "ram": {"size": ram}, "disk": {"size": disk}},
        "PortsToBind": [_parse_port_binding(text) for text in ports or ("22",)],
    }
    response = call_with_price_confirmation(
        session, "/dms/node/vm/start/custom", {"Execution": execution}, yes=yes
    )
    if detach:
        session.show(response, f"{name} starts; {DMS} show {name} shows how far it is")
        return
    document = wait_for_deployment(session, response["EnsembleID"], WAIT_S)
    if document["status"] != "Running":
        hint = f"{DMS} show {name} has the details"
        raise Refusal(
            "not_started", f"{name}: {document['reason'] or get_state_label(document['status'])}", hint=hint
        )
    (row,) = session.get("/allocations/", deployment=response["EnsembleID"])["items"]

    def render(out: Output) -> None:
        out.print_line(f"{name} boots; {DMS} exec {name} opens its console")
        for mapping in row["ports"]:
            out.print_line(f"its port {mapping['private']} is port {mapping['public']} of {row['node']}")
        if not key_files:
            out.print_line(
                "nobody can log in through SSH: there was no public key in ~/.ssh, and no --ssh-key"
            )

    session.show(response | {"ports": row["ports"]}, render)


WAIT_S = RenewedTimeout(600)


def _resolve_image(session: Session, source: str, checksum: str) -> str:
    """Return the image as the execution names it. Upload a file."""
    if is_http_url(source):
        require_image_checksum(checksum)
    elif Path(source).is_file():
        return upload_path(session, Path(source).resolve(), source).digest
    elif "/" in source and not FULL_NAME.fullmatch(source):
        raise Refusal("file_unreadable", f"there is no file {source}")
    return source


def _parse_port_binding(text: str) -> dict[str, int]:
    try:
        mapping = parse_port_option(text)
    except ShorthandError as error:
        raise click.UsageError(str(error)) from None
    if mapping.get("protocol") == "udp":
        raise click.UsageError(f"--port {text}: only TCP ports; an ensemble can publish UDP, too")
    return {"HostPort": int(str(mapping["public"])), "ExecutorPort": int(str(mapping["private"]))}


@cli_command("list", help="List the virtual machines on the node, also those of ensembles.", group=vm)
@call_and_print_table(
    "/dms/node/vm/list", "VMS", empty=f"no virtual machines; {DMS} deployments vm start IMAGE starts one"
)
def listing(item: answers.ContainerItem) -> Cells:
    return {
        "deployment": item["Deployment"],
        "name": item["Name"],
        "state": get_state_label(item["State"]),
        "since": format_timestamp(item["Since"]) if item.get("Since") else "-",
        "ports": ", ".join(f"{mapping['public']}:{mapping['private']}" for mapping in item["Ports"]) or "-",
    }


@cli_command(
    "stop", help="Shut down a virtual machine, and power it off if it does not stop in time.", group=vm
)
@click.argument("name")
@call_and_print("/dms/node/vm/stop", ExecutionID="name")
def stop(name: str) -> str:
    return f"{name} shuts down"
