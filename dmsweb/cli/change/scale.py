"""`scale`: other numbers of copies for the services of a deployment."""

from __future__ import annotations

import re

import click

from capabilities.rules.product import DMS
from deployments.spec.ensemble.limits import SERVICE_REPLICAS
from dmsweb.cli.change.following import How, carry_out, change_options, tell_plan
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import meant

_COUNT = re.compile(r"([^=]+)=([0-9]{1,9})")


@verb("scale", help=f"Give services other numbers of copies: {DMS} scale shop web=3 worker=0.")
@click.argument(
    "words",
    metavar="[DEPLOYMENT] SERVICE=COPIES...",
    nargs=-1,
    required=True,
    shell_complete=deployment_names,
)
@click.option(
    "--spread/--no-spread",
    default=None,
    help="Whether their copies go to different machines. Default: as it is.",
)
@change_options
def scale(session: Session, words: tuple[str, ...], spread: bool | None, how: How) -> None:
    """Invoke /dms/node/deployment/update/plan, and then /dms/node/deployment/update/scale."""
    named = "" if "=" in words[0] else words[0]
    asked = {"Replicas": counts_of(words[1:] if named else words), "Spread": spread}
    plan = session.call("/dms/node/deployment/update/plan", {"ID": meant(session, named), **asked})
    tell_plan(session, plan, how)
    carry_out(session, "/dms/node/deployment/update/scale", {"ID": plan["ID"], **asked}, plan, how)


def counts_of(words: tuple[str, ...]) -> dict[str, int]:
    """Return the number of copies for each service."""
    found: dict[str, int] = {}
    for word in words or ("",):
        match = _COUNT.fullmatch(word)
        if match is None or int(match[2]) > SERVICE_REPLICAS.most:
            wrong = f"{word[:80]!r} is wrong: " if word else ""
            raise click.UsageError(
                f"{wrong}give SERVICE=COPIES, such as web=3, with 0 to {SERVICE_REPLICAS.most}"
            )
        if match[1] in found:
            raise click.UsageError(f"{match[1]} has two numbers")
        found[match[1]] = int(match[2])
    return found
