"""`vm`: starts a virtual machine without an ensemble, lists them, and presses their power buttons."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.text.shorthand import ShorthandError
from deployments.spec.ensemble.workload.files import is_http_url
from deployments.spec.ensemble.workload.virtual_machine import FULL_NAME
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.common import answers
from dmsweb.cli.common.options import Finite
from dmsweb.cli.common.output import Output, moment
from dmsweb.cli.common.reading import read_text
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from dmsweb.cli.deployment.waiting import wait_for
from dmsweb.cli.files.upload import upload
from dmsweb.cli.run.single import port
from dmsweb.cli.vm.image import demand_checksum, image
from node.pages.rules.states import get_state_label

vm = verbs("vm", help="Start, list and stop virtual machines, and keep images for them.")
vm.add_command(image)


@verb(
    "start",
    help="Start a virtual machine from a disk image: the name of one on the site, a file, or a web address.",
    group=vm,
)
@click.argument("source", metavar="IMAGE")
@click.option("--name", default="vm", show_default=True, help="Its name, a valid host name.")
@click.option("--cpu", type=Finite(), default=1, show_default=True, help="Number of cores.")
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
@agreed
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
    params: dict[str, Any] = {"image": _image(session, source, checksum)}
    if checksum:
        params["checksum"] = checksum
    found = keys or tuple(sorted(Path.home().glob(".ssh/id_*.pub")))
    if found:
        params["ssh_keys"] = [read_text(key).strip() for key in found]
    if user_data is not None:
        params["user_data"] = read_text(user_data)
    asked = {
        "JobID": name,
        "EngineSpec": {"type": "vm", "params": params},
        "Resources": {"cpu": {"cores": cpu}, "ram": {"size": ram}, "disk": {"size": disk}},
        "PortsToBind": [_port(text) for text in ports or ("22",)],
    }
    answer = call_agreed(session, "/dms/node/vm/start/custom", {"Execution": asked}, yes=yes)
    if detach:
        session.show(answer, f"{name} starts; {DMS} show {name} shows how far it is")
        return
    document = wait_for(session, answer["EnsembleID"], WAIT_S)
    if document["status"] != "Running":
        hint = f"{DMS} show {name} has the details"
        raise Refusal(
            "not_started", f"{name}: {document['reason'] or get_state_label(document['status'])}", hint=hint
        )
    (row,) = session.get("/allocations/", deployment=answer["EnsembleID"])["items"]

    def people(out: Output) -> None:
        out.line(f"{name} boots; {DMS} exec {name} opens its console")
        for one in row["ports"]:
            out.line(f"its port {one['private']} is port {one['public']} of {row['node']}")
        if not found:
            out.line("nobody can log in through SSH: there was no public key in ~/.ssh, and no --ssh-key")

    session.show(answer | {"ports": row["ports"]}, people)


WAIT_S = 600.0


def _image(session: Session, source: str, checksum: str) -> str:
    """Return the image as the execution names it. Upload a file."""
    if is_http_url(source):
        demand_checksum(checksum)
    elif Path(source).is_file():
        return upload(session, Path(source).resolve(), source).digest
    elif "/" in source and not FULL_NAME.fullmatch(source):
        raise Refusal("file_unreadable", f"there is no file {source}")
    return source


def _port(text: str) -> dict[str, int]:
    try:
        found = port(text)
    except ShorthandError as fault:
        raise click.UsageError(str(fault)) from None
    if found.get("protocol") == "udp":
        raise click.UsageError(f"--port {text}: only TCP ports; an ensemble can publish UDP, too")
    return {"HostPort": int(str(found["public"])), "ExecutorPort": int(str(found["private"]))}


@verb("list", help="List the virtual machines on the node, also those of ensembles.", group=vm)
@lists("/dms/node/vm/list", "VMS", empty=f"no virtual machines; {DMS} vm start IMAGE starts one")
def listing(item: answers.ContainerItem) -> Cells:
    return {
        "deployment": item["Deployment"],
        "name": item["Name"],
        "state": get_state_label(item["State"]),
        "since": moment(item["Since"]) if item.get("Since") else "-",
        "ports": ", ".join(f"{one['public']}:{one['private']}" for one in item["Ports"]) or "-",
    }


@verb("stop", help="Press the power button, and cut the power if the system does not end in time.", group=vm)
@click.argument("name")
@says("/dms/node/vm/stop", ExecutionID="name")
def stop(name: str) -> str:
    return f"{name} shuts down"
