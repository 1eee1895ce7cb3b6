"""`deployments wait`: waits for the end of deployments, and can attach to a job as `run` does."""

import time
from typing import TypedDict

import click

from capabilities.rules.refusal import Refusal
from deployments.rules.states import FAILED, TERMINAL
from dmsweb.cli.common.completion import deployments_argument
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.run.watch import RunWatcher, StopPolicy
from dmsweb.client import answers
from dmsweb.client.history.jobs import find_job
from dmsweb.client.instances import describe_blocked_instance, fetch_instances, format_deployment_state
from dmsweb.client.results.downloader import ResultsDownloader
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.retry import is_transient
from dmsweb.client.time_limit import compute_deadline, limit_requests
from dmsweb.client.waiting import retry_during_outage, watch_deployment


class WaitResult(TypedDict):
    """An item of the JSON document. `exit_code` is None if the deployment has not ended in time."""

    id: str
    name: str
    status: str
    exit_code: int | None


@cli_command("wait", help="Wait until deployments have ended, and print the exit code of each.")
@deployments_argument
@click.option("--timeout", type=Seconds(0), default=None, help="Seconds to wait for all; then exit code 3.")
@click.option(
    "--attach",
    is_flag=True,
    help="Print the output of a job since its last run command, and exit with its exit code, as run does. "
    "A script's results return to its project. Ctrl-C does not stop the job.",
)
@click.option(
    "--results",
    multiple=True,
    metavar="PATH[:HERE]",
    help="Download this result of a job when it has ended. May be repeated.",
)
def wait(
    session: Session,
    deployments: tuple[str, ...],
    timeout: float | None,
    attach: bool,
    results: tuple[str, ...],
) -> None:
    """Print the codes to stdout as Docker does, and how each deployment has ended to stderr."""
    if (attach or results) and len(deployments) > 1:
        raise click.UsageError("--attach and --results take one job")
    deadline = compute_deadline(timeout)
    # The first keeps this session, which notices Ctrl-C.
    sites = [session, *(session.copy_for_selection() for _ in deployments[1:])]
    with limit_requests(deadline):
        documents = [site.deployment(key) for site, key in zip(sites, deployments, strict=True)]
    key = documents[0]["id"]
    mappings = list(map(ResultMapping.parse, results))
    record = find_job(session.home, key) if attach else None
    if record and not results:
        mappings = list(record.mappings)
    downloader = ResultsDownloader(session, mappings) if mappings else None
    if (attach or results) and len(documents[0]["ensemble"]["V1"]["allocations"]) > 1:
        raise click.UsageError(
            f"--attach and --results take a single job, but {deployments[0]} has several services"
        )
    if attach:
        left_s = None if timeout is None else deadline - time.monotonic()
        watcher = RunWatcher(
            session,
            key,
            left_s,
            results=downloader,
            stop_policy=StopPolicy.NONE,
            past_attempts=record.past_attempts if record else None,
        )
        session.exit(watcher.follow_until_exit(remove=False))
    items = [
        _wait_for_end(site, document, timeout, deadline)
        for site, document in zip(sites, documents, strict=True)
    ]
    session.show({"items": items}, lambda out: None)
    if any(item["exit_code"] is None for item in items):
        session.exit(EXIT_TIMED_OUT)
    if downloader is not None:
        instances = retry_during_outage(session, lambda: fetch_instances(session, key), deadline)
        if not (instances and downloader.download(key, instances[0]["id"], deadline=deadline)):
            session.exit(EXIT_FAILED)


def _wait_for_end(
    session: Session, deployment: answers.DeploymentDetail, timeout_s: float | None, deadline: float
) -> WaitResult:
    key, code = deployment["id"], None
    try:
        if deployment["status"] not in TERMINAL:
            reported = ""
            for latest in watch_deployment(session, key, deadline - time.monotonic()):
                deployment = latest
                if deployment["status"] in TERMINAL:
                    break
                instances = retry_during_outage(session, lambda: fetch_instances(session, key), deadline)
                if (obstacle := describe_blocked_instance(instances)) and obstacle != reported:
                    session.output.log(obstacle)
                reported = obstacle
        if deployment["status"] in TERMINAL:
            instances = retry_during_outage(session, lambda: fetch_instances(session, key), deadline)
            code = _derive_exit_code(instances, deployment["status"])
    except Refusal as refusal:
        if not is_transient(refusal, while_waiting=True):
            raise
        session.output.report_problem(refusal.detail)  # the site was away when the time was over
    waited = f" after {timeout_s:g} s" if code is None else ""
    session.output.log(
        f"{deployment['name']}  {format_deployment_state(deployment)}{waited}  {deployment['reason']}".rstrip()
    )
    if code is not None and not session.json:
        session.output.print_line(str(code))
    return {"id": key, "name": deployment["name"], "status": deployment["status"], "exit_code": code}


def _derive_exit_code(instances: list[answers.Allocation], status: str) -> int:
    """Return the first exit code that is not 0, those of failures first. Without one, a failure is 1."""
    rows = sorted(instances, key=lambda row: row["status"] != "failed")
    otherwise = EXIT_FAILED if status == FAILED else 0
    return next((int(row["exit_code"]) for row in rows if row["exit_code"]), otherwise)
