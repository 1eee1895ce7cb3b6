"""`resize`: other limits for a job, without a file."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.options import Seconds, Size
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import deployment_argument, resolve_deployment_name
from dmsweb.cli.updates.updates import UPDATE, ChangeOptions, change_options, print_change_plan, submit_change


@cli_command(
    "resize",
    help=f"Change the limits of a job, and continue it with its results: {DMS} deployments resize train --ram 16GiB.",
)
@deployment_argument
@click.option("--ram", "RAMBytes", type=Size(), help="New size of memory; a bare number is GiB.")
@click.option("--disk", "DiskBytes", type=Size(), help="New size of disk; a bare number is GiB.")
@click.option("--max-runtime", "MaxRuntimeSeconds", type=Seconds(), help="New time limit, such as 48h.")
@change_options
def resize(session: Session, deployment: str, how: ChangeOptions, **options: float | None) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update/resize."""
    limits = {name: value for name, value in options.items() if value is not None}
    if not limits:
        raise click.UsageError("give --ram, --disk or --max-runtime")
    key = resolve_deployment_name(session, deployment)
    plan = session.call("/dms/node/deployment/update/plan", {"ID": key, "Limits": limits})
    print_change_plan(session, plan, how)
    submit_change(session, f"{UPDATE}/resize", {"ID": plan["ID"], "Limits": limits}, plan, how)
