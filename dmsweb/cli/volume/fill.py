"""`volume fill`: a task that downloads into a volume, on the machine that has it."""

from __future__ import annotations

import os
import posixpath
from typing import Final
from urllib.parse import urlsplit

import click

from capabilities.rules.product import DMS
from dmsweb.cli.accounts.consent import machines, own_machines_option
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.volume import named, volume
from dmsweb.cli.volume.sync import existing_or_new, on_machine

MOUNTED: Final = "/volume"


@verb(
    "fill",
    help="Download into a volume, on its machine: a file from https://, objects from s3://BUCKET/PREFIX, or a model or "
    "data set from hf://[datasets/]OWNER/NAME[@REVISION]. It is a task with a log. "
    "NAME:/PATH is a folder in the volume.",
    group=volume,
)
@click.argument("name")
@click.argument("source")
@click.option(
    "--secret",
    default="",
    metavar="NAME",
    help="A secret with the token; for S3 with KEY_ID:SECRET_KEY. The owner of the machine can read it.",
)
@click.option(
    "--endpoint", default="", metavar="URL", help="Another S3 server than Amazon's, or another hub."
)
@click.option(
    "--include", multiple=True, metavar="PATTERN", help="Only such files of S3 or a hub. May be repeated."
)
@click.option("--overwrite", is_flag=True, help="Also replace files that were edited or came from elsewhere.")
@click.option(
    "--no-firewall",
    is_flag=True,
    help="Let it reach what your other work does, such as a server of your own network.",
)
@click.option("--env", "-e", multiple=True, metavar="NAME[=VALUE]", help="A variable, such as HTTPS_PROXY.")
@click.option("--detach", "-d", is_flag=True, help="Print the id and return; the task goes on.")
@on_machine
@own_machines_option
@agreed
def fill(
    session: Session,
    name: str,
    source: str,
    secret: str,
    endpoint: str,
    include: tuple[str, ...],
    overwrite: bool,
    no_firewall: bool,
    env: tuple[str, ...],
    detach: bool,
    node: str,
    own_machines: bool,
    yes: bool,
) -> None:
    """Deploy the task, print its log, and exit with its exit code."""
    from deployments.storage.image.rules import FETCH  # they load the model of ensembles
    from dmsweb.cli.run.run import literal
    from dmsweb.cli.run.single import ALLOCATION, NODE, Single, variables
    from dmsweb.cli.run.watch import Watch

    if urlsplit(source).scheme not in ("https", "http", "s3", "hf"):
        raise click.UsageError(
            f"{source} has to begin with https://, s3:// or hf://; {DMS} volume sync takes a folder"
        )
    if endpoint and not endpoint.startswith(("https://", "http://")):
        raise click.UsageError(f"--endpoint {endpoint} has to begin with https:// or http://")
    name, _, path = name.partition(":")
    if posixpath.normpath(path.lstrip("/")).partition("/")[0] == "..":
        raise click.UsageError(f"{path} leads out of the volume; name a folder in it, such as {name}:/raw")
    options = [*([f"--endpoint={endpoint}"] if endpoint else []), *(f"--include={one}" for one in include)]
    if overwrite:
        env = (*env, "FETCH_OVERWRITE=1")  # the program of release 0.4 would refuse an unknown option
    ensemble = Single(
        executor="docker",
        image=FETCH,
        command=["fetch", source, f"{MOUNTED}/{path.lstrip('/')}", *options],
        cpu=0.25,
        ram="1GiB",
        disk="256MiB",
        environment=[*variables(env, (), os.environ), *[f"FETCH_SECRET=${{secret:{secret}}}"] * bool(secret)],
        volumes=[f"{name}:{MOUNTED}"],
        name=f"fill-{name}"[:60],
    ).ensemble()
    ensemble["allocations"][ALLOCATION]["resources"]["disk"]["limit"] = (
        "offer"  # nobody knows the size before
    )
    ensemble |= {} if no_firewall else {"egress": "internet"}
    if node:
        ensemble["nodes"][NODE]["peer"] = existing_or_new(session, named(name, None, Node=node))["Peer"]
    request = {"Ensemble": literal(ensemble), **machines(own=own_machines)}
    key = call_agreed(session, "/dms/node/deployment/new", request, yes=yes)["EnsembleID"]
    if detach:
        session.show({"id": key}, f"{key}\n{DMS} logs -f {key[:8]} follows it")
        return
    session.exit(Watch(session, key, None, None, None, tty=False).to_the_end(False))
