"""The part of `show` that says where a job ran, and why it waited."""

from collections import defaultdict

from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from dmsweb.client.instances import format_machine_name
from dmsweb.client.optional_requests import suppress_missing_or_forbidden
from node.pages.rules.formats import format_time_span


def fetch_periods(session: Session, deployment: answers.DeploymentDetail) -> answers.JobPeriods | None:
    """Return the periods of a job. Other deployments have none."""
    periods: answers.JobPeriods | None = None
    if deployment["only_tasks"]:
        with suppress_missing_or_forbidden():
            periods = session.get(f"/deployments/{deployment['id']}/job/periods/", trim="true")
    return periods


def print_periods(out: Output, job: answers.JobPeriods | None) -> None:
    """Print the time that a job has spent in each state on each machine. Print nothing before its first start."""
    if not (job and job["started_at"]):
        return
    unknown_s = job.get("unknown_s", 0.0)
    stopped_s = sum(period["seconds"] for period in job["periods"] if period["state"] == "stopped")
    ran = format_time_span(job["running_s"])
    waited = format_time_span(max(0.0, job["waiting_s"] - stopped_s - unknown_s))
    stopped = f", stopped for {format_time_span(stopped_s)}" if stopped_s else ""
    unknown = f", unknown for {format_time_span(unknown_s)}" if unknown_s else ""
    out.print_line(
        f"started {format_timestamp(job['started_at'])}; ran {ran}, waited {waited}{stopped}{unknown}"
    )
    totals: dict[tuple[str, str], float] = defaultdict(float)
    for period in job["periods"]:
        totals[format_machine_name(period), period["label"]] += period["seconds"]
    rows = [[machine, label, format_time_span(seconds)] for (machine, label), seconds in totals.items()]
    out.print_table(build_table(["where it ran", "what", "for"], sorted(rows, key=lambda row: row[0])))
