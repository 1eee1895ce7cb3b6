"""Explains how the job of `run` has ended, and derives the exit code."""

from capabilities.rules.product import DMS
from deployments.rules.failures import Cause, may_fail_for_rights
from deployments.rules.outcomes import Outcome
from deployments.rules.states import COMPLETED
from dmsweb.cli.common.output import EXIT_DMS_ERROR, format_reason_line
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.show import print_placement_warnings
from dmsweb.cli.images.local_image import explain_local_image
from dmsweb.client import answers
from dmsweb.client.follower import DeploymentSummary
from dmsweb.client.optional_requests import suppress_missing_or_forbidden

BY_SIGNAL = 128


def was_stopped(deployment: DeploymentSummary) -> bool:
    """Return whether somebody has ended the job before it finished."""
    return deployment.get("outcome") in (Outcome.STOPPED, Outcome.CANCELLED, Outcome.UNCONFIRMED)


def derive_exit_code(deployment: DeploymentSummary, command_code: int | None) -> int:
    """Return the exit code of the command. An unfinished job is no success, even if it answers SIGTERM with 0."""
    if command_code:
        # An executor may report a signal as a negative number.
        return command_code if 0 < command_code <= 255 else BY_SIGNAL + abs(command_code) % BY_SIGNAL
    return 0 if deployment["status"] == COMPLETED and not was_stopped(deployment) else EXIT_DMS_ERROR


def explain_stop(session: Session, deployment_id: str) -> None:
    """Say that somebody else has stopped the job."""
    session.output.report_problem(
        f"the job was stopped before it finished; {DMS} start {deployment_id[:8]} continues it"
    )


def explain_failure(
    session: Session, deployment_id: str, instances: list[answers.Allocation], *, at_terminal: bool
) -> None:
    """Say why the job has failed and what would help, unless the command has simply returned an error."""
    document, output = session.deployment(deployment_id), session.output
    has_run = bool(instances) and instances[0]["exit_code"] is not None
    if remedy := explain_local_image(session, document, instances):
        output.report_problem(remedy)
    elif not has_run and not (instances and instances[0]["reason"] == Cause.INSTALL_FAILED):
        output.report_problem(document["reason"] or "failed")
        for line in dict.fromkeys(map(format_reason_line, document["reasons"])):
            output.log(f"  - {line}")
        if document["reasons"] and not instances and _could_start_pooling(session):
            output.log(
                f"To use a friend's machine, ask for the link of `{DMS} machines invite --pool`, "
                f"and run `{DMS} machines join LINK`."
            )
    elif instances[0]["reason"] != "exit_code":
        output.report_problem(document["reason"] or "failed")
        for hint in dict.fromkeys(filter(None, (reason.get("hint") for reason in document["reasons"]))):
            output.log(f"  hint: {hint}")
    elif instances[0].get("had_oom_kill"):
        hint = f"continue with more memory: {DMS} deployments resize {deployment_id[:8]} --ram SIZE"
        output.print_problem({"detail": instances[0]["detail"], "hint": hint})
    elif at_terminal:  # a script gets only the command's own output
        with_rights = may_fail_for_rights(Cause.EXIT_CODE, is_python_project=bool(instances[0].get("pins")))
        print_placement_warnings(session, document.get("warnings", []), with_rights=with_rights)


def _could_start_pooling(session: Session) -> bool:
    """Say whether the site knows no other one, and the caller is among those who look after that."""
    with suppress_missing_or_forbidden():
        return not session.call("/dms/node/peers/list", {"Limit": 1})["Peers"]
    return False
