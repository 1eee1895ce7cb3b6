"""`volumes fill`: a task that downloads into a volume, on the machine that has it."""

import os

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.consent import own_machines_option
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.cli.volumes.sync import volume_node_option
from dmsweb.cli.volumes.volume import volume
from dmsweb.client.submission import build_machines_field
from dmsweb.client.volumes.lookup import build_volume_selector, get_or_create_volume
lazy from deployments.volumes import download
lazy from dmsweb.cli.run.watch import RunWatcher
lazy from dmsweb.client.env_files import resolve_env_options
lazy from dmsweb.client.single_task import dump_escaped_ensemble


@cli_command(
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
    help="Let the download reach the same addresses as your other workloads, such as a server of your own network.",
)
@click.option("--env", "-e", multiple=True, metavar="NAME[=VALUE]", help="A variable, such as HTTPS_PROXY.")
@click.option("--detach", "-d", is_flag=True, help="Print the id and return; the task goes on.")
@volume_node_option
@own_machines_option
@accept_price_option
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
    if not source.lower().startswith(download.SOURCE_SCHEMES):
        raise click.UsageError(
            f"{source} has to begin with https://, s3:// or hf://; {DMS} volumes sync takes a folder"
        )
    if endpoint and not endpoint.startswith(download.WEB_SCHEMES):
        raise click.UsageError(f"--endpoint {endpoint} has to begin with https:// or http://")
    name, _, path = name.partition(":")
    if download.leaves_volume(path):
        raise click.UsageError(f"{path} leads out of the volume; name a folder in it, such as {name}:/raw")
    task = download.VolumeDownload(
        volume=name,
        source=source,
        folder=path,
        secret=secret,
        endpoint=endpoint,
        include=include,
        environment=resolve_env_options(env, (), os.environ),
        overwrite=overwrite,
        no_firewall=no_firewall,
    )
    peer_id = (
        get_or_create_volume(session, build_volume_selector(name, None, Node=node))["Peer"] if node else ""
    )
    ensemble = task.build_ensemble(peer_id)
    request = {"Ensemble": dump_escaped_ensemble(ensemble), **build_machines_field(own=own_machines)}
    key = call_with_price_confirmation(session, "/dms/node/deployment/new", request, yes=yes)["EnsembleID"]
    if detach:
        session.show({"id": key}, f"{key}\n{DMS} logs -f {key[:8]} follows it")
        return
    session.exit(RunWatcher(session, key, None, None, None, tty=False).follow_until_exit(False))
