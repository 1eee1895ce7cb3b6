"""`run --service`: submits a command that runs as a service of a deployment would."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from capabilities.rules.refusal import Refusal
from deployments.rules.names import derive_deployment_name
from deployments.spec.ensemble.parse import parse_ensemble
from dmsweb.cli.accounts.price import call_agreed
from dmsweb.cli.common import answers
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.project import meant, typed_project
from dmsweb.cli.deployment.source import Source, text_of
from dmsweb.cli.deployment.waiting import events_so_far, wait_for
from dmsweb.cli.files.uploads import Uploads
from dmsweb.cli.run.schedule import schedule_set

if TYPE_CHECKING:
    from dmsweb.cli.deployment.waiting import Awaited

RUN: Final = "/dms/node/deployment/run"
START_S = 600.0
OF_ONE_OFF = ("ID", "Service", "Command", "Entrypoint", "Environment", "Results", "NoDependencies")


def submit_one_off(
    session: Session, payload: dict[str, Any], deployment: str, files: Sequence[str], *, yes: bool
) -> answers.RunResponse:
    """Start what the service depends on if that has ended, and submit the command."""
    payload = _of_project(session, payload, deployment, files)
    try:
        return call_agreed(session, RUN, payload, yes=yes)
    except Refusal as refusal:
        if refusal.code != "dependency_not_ready":
            raise
        names = [reason["path"] for reason in refusal.to_problem()["errors"]]
    start_and_wait(session, payload["ID"], names, yes=yes, timeout_s=payload.get("DeadlineSeconds", START_S))
    return call_agreed(session, RUN, payload, yes=yes)


def start_and_wait(
    session: Session, deployment: str, names: Sequence[str], *, yes: bool, timeout_s: float = START_S
) -> Awaited:
    """Start ended allocations, show the steps, and return the deployment once it is up or has failed."""
    session.output.log(f"waiting for {', '.join(names)}")
    key = session.deployment(deployment)["id"]
    told = events_so_far(session, key)
    call_agreed(session, "/dms/node/deployment/start", {"ID": key, "AllocationNames": names}, yes=yes)
    return wait_for(session, key, timeout_s, told)


def schedule_one_off(
    session: Session, payload: dict[str, Any], deployment: str, files: Sequence[str], *, yes: bool
) -> None:
    """Make a schedule of the command. If the service is deployed, each run is like its version of that moment."""
    payload = _of_project(session, payload, deployment, files)
    if payload["ID"] and payload["Service"] in _services(session, payload["ID"]):
        payload.pop("Ensemble", None)
    del payload["Stdin"]
    one_off = {name: payload.pop(name) for name in OF_ONE_OFF}
    schedule_set(session, payload | {"OneOff": one_off}, yes=yes)


def _services(session: Session, deployment: str) -> set[str]:
    info = session.call("/dms/node/deployment/info", {"ID": deployment})
    return {one["service"] for one in info["Allocations"]}


def _of_project(
    session: Session, payload: dict[str, Any], deployment: str, files: Sequence[str]
) -> dict[str, Any]:
    """Add the deployment, and the ensemble of `files` or this folder. With only `deployment`, there is none."""
    project = typed_project()
    if files or project.env_files or project.directory or not deployment:
        if not files:
            meant(session, "")  # says what to do in a folder without a compose file
        uploads = Uploads(site=session)
        source = Source(tuple(files), project.profiles, project.env_files, service=payload["Service"])
        text, _ = text_of(session, source, uploads, strict=False)
        uploads.upload(session)
        payload = payload | {"Ensemble": text}
        deployment = deployment or _deployed(
            session, derive_deployment_name(parse_ensemble(text).require_ensemble())
        )
    return payload | {"ID": deployment}


def _deployed(session: Session, name: str) -> str:
    """Return the id of the deployment of this name, empty if there is none."""
    try:
        return str(session.deployment(name)["id"])
    except Refusal as refusal:
        if refusal.status != 404:
            raise
    return ""
