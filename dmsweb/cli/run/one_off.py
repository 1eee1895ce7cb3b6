"""`run --service`: submits a command that runs as a service of a deployment would."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.rules.names import derive_deployment_name
from dmsweb.cli.common.options import RenewedTimeout
from dmsweb.cli.common.session import Session
from dmsweb.cli.costs.price import call_with_price_confirmation
from dmsweb.cli.deployments.project import resolve_deployment_name
from dmsweb.cli.deployments.project_options import get_project_options
from dmsweb.cli.deployments.source import SourceOptions, load_ensemble_text
from dmsweb.cli.deployments.waiting import fetch_event_count, wait_for_deployment
from dmsweb.cli.schedules.verbs import submit_schedule
from dmsweb.client import answers
from dmsweb.client.uploads.uploads import Uploads

if TYPE_CHECKING:
    from dmsweb.client.waiting import AwaitedDeployment

RUN: Final = "/dms/node/deployment/run"
START_S = RenewedTimeout(600)
ONE_OFF_FIELDS = ("ID", "Service", "Command", "Entrypoint", "Environment", "Results", "NoDependencies")


def submit_one_off(
    session: Session,
    payload: dict[str, Any],
    deployment: str,
    files: Sequence[str],
    *,
    include: Sequence[str],
    yes: bool,
) -> answers.RunResponse:
    """Start what the service depends on if that has ended, and submit the command."""
    payload = _add_project_fields(session, payload, deployment, files, include)
    try:
        return call_with_price_confirmation(session, RUN, payload, yes=yes)
    except Refusal as refusal:
        if refusal.code != "dependency_not_ready":
            raise
        names = [reason["path"] for reason in refusal.to_problem()["errors"]]
    start_and_wait(
        session,
        payload["ID"],
        names,
        yes=yes,
        timeout_s=RenewedTimeout(payload.get("DeadlineSeconds") or START_S),
    )
    return call_with_price_confirmation(session, RUN, payload, yes=yes)


def start_and_wait(
    session: Session, deployment: str, names: Sequence[str], *, yes: bool, timeout_s: float = START_S
) -> AwaitedDeployment:
    """Start ended allocations, show the steps, and return the deployment once it is up or has failed."""
    session.output.log(f"waiting for {', '.join(names)}")
    key = session.deployment(deployment)["id"]
    event_offset = fetch_event_count(session, key)
    call_with_price_confirmation(
        session, "/dms/node/deployment/start", {"ID": key, "AllocationNames": names}, yes=yes
    )
    return wait_for_deployment(session, key, timeout_s, event_offset)


def schedule_one_off(
    session: Session,
    payload: dict[str, Any],
    deployment: str,
    files: Sequence[str],
    *,
    include: Sequence[str],
    yes: bool,
) -> None:
    """Make a schedule of the command. If the service is deployed, each run is like its version of that moment."""
    payload = _add_project_fields(session, payload, deployment, files, include)
    if payload["ID"] and payload["Service"] in _fetch_service_names(session, payload["ID"]):
        payload.pop("Ensemble", None)
    del payload["Stdin"]
    one_off = {name: payload.pop(name) for name in ONE_OFF_FIELDS}
    submit_schedule(session, payload | {"OneOff": one_off}, yes=yes)


def _fetch_service_names(session: Session, deployment: str) -> set[str]:
    info = session.call("/dms/node/deployment/info", {"ID": deployment})
    return {allocation["service"] for allocation in info["Allocations"]}


def _add_project_fields(
    session: Session, payload: dict[str, Any], deployment: str, files: Sequence[str], include: Sequence[str]
) -> dict[str, Any]:
    """Add the deployment, and the ensemble of `files` or this folder. With only `deployment`, there is none."""
    project = get_project_options()
    if files or project.env_files or project.directory or not deployment:
        if not files:
            resolve_deployment_name(session, "")  # says what to do in a folder without a compose file
        uploads = Uploads(site=session, include=include)
        source = SourceOptions(tuple(files), project.profiles, project.env_files, service=payload["Service"])
        text, _ = load_ensemble_text(session, source, uploads, strict=False)
        uploads.upload(session)
        payload = payload | {"Ensemble": text}
        deployment = deployment or _fetch_deployment_id(
            session, derive_deployment_name(parse_ensemble(text).require_ensemble())
        )
    return payload | {"ID": deployment}


def _fetch_deployment_id(session: Session, name: str) -> str:
    """Return the id of the deployment of this name, empty if there is none."""
    try:
        return str(session.deployment(name)["id"])
    except Refusal as refusal:
        if refusal.status != 404:
            raise
    return ""
