"""`scale`: other numbers of copies for the services of a deployment."""

import re

import click

from capabilities.rules.product import DMS
from deployments.ensemble.limits import SERVICE_REPLICAS
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import resolve_deployment_name
from dmsweb.cli.updates.updates import ChangeOptions, change_options, print_change_plan, submit_change

_COUNT = re.compile(r"([^=]+)=([0-9]{1,9})")


@cli_command(
    "scale", help=f"Change the number of replicas of services: {DMS} deployments scale shop web=3 worker=0."
)
@click.argument(
    "words",
    metavar="[DEPLOYMENT] SERVICE=REPLICAS...",
    nargs=-1,
    required=True,
    shell_complete=complete_deployment_names,
)
@click.option(
    "--spread/--no-spread",
    default=None,
    help="Whether their replicas run on different machines. Default: unchanged.",
)
@change_options
def scale(session: Session, words: tuple[str, ...], spread: bool | None, how: ChangeOptions) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update/scale."""
    deployment = "" if "=" in words[0] else words[0]
    request = {"Replicas": parse_replica_counts(words[1:] if deployment else words), "Spread": spread}
    plan = session.call(
        "/dms/node/deployment/update/plan", {"ID": resolve_deployment_name(session, deployment), **request}
    )
    print_change_plan(session, plan, how)
    submit_change(session, "/dms/node/deployment/update/scale", {"ID": plan["ID"], **request}, plan, how)


def parse_replica_counts(words: tuple[str, ...]) -> dict[str, int]:
    """Return the number of copies for each service."""
    counts: dict[str, int] = {}
    for word in words or ("",):
        match = _COUNT.fullmatch(word)
        if match is None or int(match[2]) > SERVICE_REPLICAS.most:
            wrong = f"{word[:80]!r} is wrong: " if word else ""
            raise click.UsageError(
                f"{wrong}give SERVICE=REPLICAS, such as web=3, with 0 to {SERVICE_REPLICAS.most}"
            )
        if match[1] in counts:
            raise click.UsageError(f"{match[1]} has two numbers")
        counts[match[1]] = int(match[2])
    return counts
