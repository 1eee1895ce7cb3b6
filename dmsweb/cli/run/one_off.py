"""`run --service`: submits a command that runs as a service of a deployment would."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse
from deployments.rules.names import name_of
from dmsweb.cli.accounts.price import call_agreed
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.project import meant, typed_project
from dmsweb.cli.deployment.source import Source, text_of
from dmsweb.cli.deployment.waiting import wait_for
from dmsweb.cli.files.luggage import Luggage

RUN = "/dms/node/deployment/run"
START_S = 600.0


def submit_one_off(
    session: Session, payload: dict[str, Any], deployment: str, files: Sequence[str], *, yes: bool
) -> dict[str, Any]:
    """Start what the service depends on if that has ended, and submit the command.

    The service comes from `files` or the compose file of this folder. With only `deployment`, it is the deployed one.
    """
    project = typed_project()
    if files or project.env_files or not deployment:
        if not files:
            meant(session, "")  # says what to do in a folder without a compose file
        luggage = Luggage(site=session)
        source = Source(tuple(files), project.profiles, project.env_files, service=payload["Service"])
        text, _ = text_of(session, source, luggage, strict=False)
        luggage.upload(session)
        payload = payload | {"Ensemble": text}
        deployment = deployment or _deployed(session, name_of(parse(text).required()))
    payload = payload | {"ID": deployment}
    try:
        return call_agreed(session, RUN, payload, yes=yes)
    except Refusal as refusal:
        if refusal.code != "dependency_not_ready":
            raise
        names = [reason["path"] for reason in refusal.problem()["errors"]]
    session.output.log(f"waiting for {', '.join(names)}")
    key = session.deployment(deployment)["id"]
    told = session.get(f"/deployments/{key}/events/", limit=1)["total"]
    call_agreed(session, "/dms/node/deployment/start", {"ID": key, "AllocationNames": names}, yes=yes)
    wait_for(session, key, payload.get("DeadlineSeconds", START_S), told)
    return call_agreed(session, RUN, payload, yes=yes)


def _deployed(session: Session, name: str) -> str:
    """Return the id of the deployment of this name, empty if there is none."""
    try:
        return str(session.deployment(name)["id"])
    except Refusal as refusal:
        if refusal.status != 404:
            raise
    return ""
