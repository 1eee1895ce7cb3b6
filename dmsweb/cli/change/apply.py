"""`apply`: creates a deployment, or makes its next version."""

from __future__ import annotations

import click

from deployments.ensemble import parse
from deployments.rules.names import name_of
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.deploy import submit
from dmsweb.cli.deployment.source import Source, source_options, text_of
from dmsweb.cli.deployment.waiting import tell_end
from dmsweb.cli.files.luggage import Luggage


@verb("apply", help="Create a deployment, or change it to its next version. Only what differs is replaced.")
@source_options
@click.option("--name", default="", help="Name of the deployment; default: as with deploy.")
@click.option("--note", default="", help="A remark for the history.")
@click.option("--canary", type=click.IntRange(min=0), default=0, help="Pause after so many copies.")
@click.option("--pull", is_flag=True, help="Also replace the services whose tag has moved in its registry.")
@click.option("--wait", is_flag=True, help="Wait until the version is up.")
@click.option(
    "--timeout", type=Seconds(0), default=600.0, help="With --wait: seconds to wait; then exit code 3."
)
@agreed
def apply(
    session: Session,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    name: str,
    note: str,
    canary: int,
    pull: bool,
    wait: bool,
    timeout: float,
    yes: bool,
) -> None:
    """Invoke /dms/node/deployment/update, or /dms/node/deployment/new."""
    luggage = Luggage(site=session)
    text, warnings = text_of(session, Source(files, profiles, env_files), luggage, strict=False)
    luggage.upload(session)
    name = name_of(parse(text).required(), name)
    if not session.get("/deployments/", name=name, limit=1)["total"]:
        submit(
            session,
            {"Ensemble": text, "Name": name, "Pull": pull},
            warnings,
            yes=yes,
            timeout=timeout if wait else None,
        )
        return
    payload = {"EnsembleID": name, "Ensemble": text, "Note": note, "Canary": canary, "Pull": pull}
    answer = call_agreed(session, "/dms/node/deployment/update", payload, yes=yes)
    session.output.log(f"version {answer['Version']}" if answer["Changed"] else "nothing has changed")
    if wait:
        tell_end(session, answer["ID"], timeout, {"version": answer["Version"]})
