"""`show`: prints one deployment with its allocations, events and parts, and a job's results and metrics."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NotRequired, cast

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.code.summary import JobCode
from deployments.formats.answers import NEVER_HTTP, RIGHTS_PATH, Doubt, GivenPort, Reason
from deployments.scripts.pins import Pins
from deployments.statements.groups import format_group_names, format_subject
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import deployment_argument, resolve_deployment_name
from dmsweb.client import answers
from dmsweb.client.instances import format_deployment_state, format_machine_name
from dmsweb.client.job_resources import fetch_job_use, fetch_metrics, fetch_newest_results
from dmsweb.client.session import suppress_missing_or_forbidden
from node.machines.rules.binding import format_port_binding
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_count, format_relative_time, format_time_span
from node.pages.rules.states import NOT_ANSWERING, get_state_label
lazy from deployments.rules.failures import may_fail_for_rights
lazy from dmsweb.cli.deployments.timeline import describe_received_job_events

if TYPE_CHECKING:

    class FullDeployment(answers.DeploymentDetail):
        """A deployment with all that belongs to it."""

        allocations: list[answers.Allocation]
        events: list[answers.Event]
        shares: list[answers.Share]
        results: NotRequired[answers.ResultsSummary]
        metrics: NotRequired[answers.JobMetrics]
        use: NotRequired[answers.JobUse]


def format_deployment_heading(deployment: answers.DeploymentDetail, *, shortens_id: bool = False) -> str:
    """Return the name, the state and the reason of a deployment, with its id below them."""
    heading = f"{deployment['name']}  {format_deployment_state(deployment)}  {deployment['reason']}"
    return f"{heading}\n{deployment['id'][:8] if shortens_id else deployment['id']}"


def _format_instance_state(instance: answers.Allocation, deployment: answers.DeploymentDetail) -> str:
    state = instance.get("standing") or instance["status"]
    is_unknown = state == "running" and deployment.get("waits_for_machine")
    return get_state_label(NOT_ANSWERING if is_unknown else state)


def format_reason_sentence(reason: Reason) -> str:
    """Return a reason as one sentence that includes its numbers."""
    text = str(reason.get("message") or reason.get("check", ""))
    needed, available = str(reason.get("needed", "")), str(reason.get("available", ""))
    if not (needed and available) or (needed in text and available in text):
        return text
    return f"{text} ({needed} needed, {available} available)"


def format_bid_fields(bid: answers.Bid) -> dict[str, str]:
    """Return the cost of a bid, the parts of the cost and its reasons as readable text."""
    return {
        "cost": "" if bid["cost"] is None else f"{bid['cost']:.2f}",
        "terms": " ".join(f"{name} {value:.2f}" for name, value in bid["terms"].items()),
        "why": "; ".join(map(format_reason_sentence, [bid["why"]] if bid["why"] else bid["reasons"])),
    }


def format_round_suffix(allocation: answers.Allocation) -> str:
    """Return the `~ROUND` that names an instance which does not serve, else an empty text."""
    return (
        "" if allocation.get("current", True) else str(allocation["instance"]).removeprefix(allocation["id"])
    )


def print_placement_warnings(
    session: Session, warnings: list[Doubt], *, with_rights: bool = False
) -> list[Doubt]:
    """Print and return the site's warnings about the placement. Those about a line of the file were printed before.

    Few programs notice tight rights, so only a plan and a failure print that warning, `with_rights`.
    """
    placement_warnings = [warning for warning in warnings if not warning["line"]]
    for warning in placement_warnings:
        if with_rights or warning["path"] != RIGHTS_PATH:
            session.output.log(_format_warning(warning))
    return placement_warnings


def _format_warning(warning: Doubt) -> str:
    text = f"warning: {warning['message']}"
    return f"{text}; {warning['hint']}" if warning["hint"] else text


def print_inherited_publications(
    session: Session, accepted: answers.NewDeploymentResponse
) -> list[answers.PublicPort]:
    """Print and return the publications that a new deployment has taken over from its former version."""
    publications = accepted.get("Public") or []
    for publication in publications:
        session.output.log(_format_publication(accepted["EnsembleID"], publication))
    return publications


def _format_publication(key: str, publication: answers.PublicPort) -> str:
    return (
        f"public: {publication['words']}; {DMS} deployments publish {key[:8]} "
        f"{publication['allocation']} {publication['port']} --to login ends that"
    )


def format_service_urls(session: Session, rows: Iterable[answers.Allocation]) -> list[str]:
    """Return the web addresses of the running services. Each leads through the site's login."""
    pages = {
        (row.get("copy_of") or row["name"].rpartition(".")[2], port): row["deployment_id"]
        for row in rows
        if row["status"] == "running" and row["type"] == "service"
        for port in map(int, row.get("exposed", "").split())
        if port not in NEVER_HTTP
    }
    if not (pages and session.client.web_url):
        return [
            f"open {service} in a browser: {DMS} open {key[:8]} {service} {port}"
            for (service, port), key in pages.items()
        ]
    site = f"{session.client.web_url}/deployments"
    return [
        f"open {service} in a browser, with your login: {site}/{key[:8]}/open/{service}/{port}/"
        for (service, port), key in pages.items()
    ]


def print_timeline(out: Output, events: list[answers.Event], *, is_single_job: bool) -> None:
    """Print the events. Those of a job with one container are in the words of its page."""
    if is_single_job:
        lines = describe_received_job_events(events)
    else:
        lines = [(event["at"], event["text"]) for event in events]
    out.print_table(build_table(["when", "event"], [[format_timestamp(at), text] for at, text in lines]))


def print_parts_table(out: Output, parts: list[answers.Share], *, is_single_job: bool) -> None:
    """Print which ensemble nodes each other site runs, and the state of each job. Print nothing without any."""
    rows = [
        [
            part["site_name"],
            *(() if is_single_job else (format_group_names(part["nodes"]), str(part["epoch"]))),
            get_state_label(part["state"]),
            format_timestamp(part["heard_at"]),
            part["trouble"] or str(part["problem"].get("detail", "")),
        ]
        for part in parts
    ]
    if rows:
        details = () if is_single_job else ("runs", "round")
        out.print_table(build_table(["site", *details, "state", "last heard from", ""], rows))


@cli_command(
    "show",
    help="Show everything about one deployment, named by its id, the id's first 8 characters, or its name.",
)
@deployment_argument
@click.option("--replaced", is_flag=True, help="Also show the instances that were replaced.")
def show(session: Session, deployment: str, replaced: bool) -> None:
    document = fetch_full_deployment(
        session, resolve_deployment_name(session, deployment), replaced=replaced, standbys=True
    )
    _add_job_resources(session, document)
    periods = fetch_periods(session, document)
    is_single_job = document["only_tasks"] and len({row["name"] for row in document["allocations"]}) <= 1

    def render(out: Output) -> None:
        out.print_line(format_deployment_heading(document, shortens_id=is_single_job))
        if command := document.get("command"):
            out.print_line(f"command: {command}")
        if (update := document.get("update")) and update["previous"] != update["version"]:
            course = get_state_label(update["state"])
            out.print_line(f"update from version {update['previous']} to {update['version']}: {course}")
        elif document.get("version", 1) > 1:
            out.print_line(
                f"version {document['version']}; {DMS} deployments history {document['id'][:8]} lists all"
            )
        if document.get("unreached"):
            out.print_line(f"asked to stop, {', '.join(document['unreached'])} not reached yet")
        if succession := document.get("succession"):
            out.print_line(succession["words"])
        if document["site"]:
            out.print_line(
                f"part of a deployment of {document['job_of']}, which manages it ({document['site']})"
            )
        if document["queue_place"]:
            reason = f": {document['queue_why']}" if document.get("queue_why") else ""
            out.print_line(f"waiting: place {document['queue_place']} of {document['queue_length']}{reason}")
        if progress := document.get("progress"):
            parts = (progress["description"], progress["words"], progress["postfix"])
            is_current = format_deployment_state(document) == get_state_label("running")
            reported = "" if is_current else f" (as of {format_timestamp(progress['at'])})"
            out.print_line(f"progress: {' · '.join(filter(None, parts))}{reported}")
        if price := document.get("price", {}).get("words"):
            out.print_line(f"price: {price}")
        for publication in document.get("public", ()):
            out.print_line(_format_publication(document["id"], publication))
        for line in format_service_urls(session, document["allocations"]):
            out.print_line(line)
        print_suggested_action(out, document["reasons"])
        suspects_rights = any(
            may_fail_for_rights(row["reason"], is_python_project=bool(row.get("pins")))
            for row in document["allocations"]
            if row["status"] == "failed" or row.get("early_ends")
        )
        for warning in document.get("warnings", ()):
            if suspects_rights or warning["path"] != RIGHTS_PATH:
                out.print_line(_format_warning(warning))
        rows = [
            [
                _format_service_name(allocation) + format_round_suffix(allocation),
                format_machine_name(allocation),
                _format_instance_state(allocation, document),
                # The person who stopped it wants to know that it had no time to end by itself.
                allocation["progress"]
                or (allocation["detail"] if allocation["reason"] == "killed" else allocation["reason"]),
                format_allocation_health(allocation),
                allocation["priv_addr"],
                format_port_mappings(allocation["ports"]),
            ]
            for allocation in document["allocations"]
        ]
        if rows:
            out.print_table(build_table(["service", "on", "status", "", "health", "address", "ports"], rows))
        if any(allocation.get("early_ends") for allocation in document["allocations"]):
            out.print_line(f"its last log: {DMS} logs {document['id'][:8]} --previous")
        for allocation in document["allocations"]:
            for note in filter(None, [allocation.get("awaits"), *allocation.get("notes", "").splitlines()]):
                out.print_line(f"{_format_service_name(allocation)}{format_round_suffix(allocation)}: {note}")
            if size := allocation.get("kept_bytes"):
                frees = f"{DMS} delete {document['id'][:8]} frees them once the deployment has ended"
                name = _format_service_name(allocation)
                out.print_line(f"{name}: its container keeps {format_byte_size(size)} of files; {frees}")
        print_job_code(out, document["id"], document.get("metadata", {}), document["allocations"])
        print_job_results(out, document.get("results"))
        print_job_use(out, document.get("use"))
        print_metrics(out, document.get("metrics"))
        print_periods(out, periods)
        print_parts_table(out, document["shares"], is_single_job=is_single_job)
        print_timeline(out, document["events"], is_single_job=is_single_job)

    session.show({**document, "periods": periods} if periods else document, render)


def fetch_full_deployment(
    session: Session, deployment: str, *, replaced: bool = False, standbys: bool = False
) -> FullDeployment:
    """Return a deployment with all its `allocations` (named `node.allocation`), `events` and `shares`."""
    document = session.deployment(deployment)
    filters = {"replaced": True} if replaced else {"standbys": True} if standbys else {}
    allocations = session.pages("/allocations/", deployment=document["id"], ordering="level", **filters)
    for allocation in allocations:
        allocation["name"] = f"{allocation['ensemble_node']}.{allocation['name']}"
    events = session.pages(f"/deployments/{document['id']}/events/")
    parts = session.pages("/shares/", deployment=document["id"])
    return cast("FullDeployment", {**document, "allocations": allocations, "events": events, "shares": parts})


def _add_job_resources(session: Session, document: FullDeployment) -> None:
    """Add the `results`, `metrics` and `use` of a job, as far as the site has them and the person may see them."""
    instances = [row for row in document["allocations"] if row.get("current", True)]
    if [row["type"] for row in instances] != ["task"]:
        return
    with suppress_missing_or_forbidden():
        document["results"] = fetch_newest_results(session, instances[0]["id"])
    with suppress(Refusal):  # `results` says why the files cannot be read
        document["metrics"] = fetch_metrics(session, instances[0]["id"])
    with suppress_missing_or_forbidden():
        document["use"] = fetch_job_use(session, instances[0]["id"])


def _format_service_name(allocation: answers.Allocation) -> str:
    return allocation["name"].removeprefix(f"{allocation['ensemble_node']}.")


def format_allocation_health(allocation: answers.Allocation) -> str:
    """Return the health of an allocation, with the last answer of its check unless it is healthy."""
    if allocation["health"] in ("", "healthy"):
        return str(allocation["health"])
    return f"{allocation['health']}: {allocation['health_detail'] or 'not checked yet'}"


def print_reasons_table(out: Output, reasons: list[Reason]) -> None:
    """Print the failed checks with their numbers and hints. Print nothing without any."""
    if reasons:
        out.print_table(
            build_table(["where", "what", "needed", "available", "what to do"], build_reason_rows(reasons))
        )


def print_suggested_action(out: Output, reasons: list[Reason]) -> None:
    """Print below the reason of a deployment what to do: a sentence for one failed check, otherwise the table."""
    if len(reasons) == 1 and reasons[0].get("hint"):
        out.print_line(f"what to do: {reasons[0]['hint']}")
    else:
        print_reasons_table(out, reasons)


def build_reason_rows(reasons: list[Reason]) -> list[list[str]]:
    """Return the failed checks as rows of the table that `print_reasons_table` prints."""
    rows = []
    for reason in reasons:
        # People have not chosen the names of these ensemble nodes.
        subject = re.sub(r"^(here|node\d+)$", "", reason.get("subject") or reason.get("path", ""))
        where = f"{reason.get('peer', '')} {format_subject(subject)}".strip()
        rows.append(
            [
                where,
                reason.get("message") or reason.get("check", ""),
                *(str(reason.get(name, "")) for name in ("needed", "available", "hint")),
            ]
        )
    return rows


def format_port_mappings(ports: list[GivenPort]) -> str:
    """Return public ports as `PUBLIC->PRIVATE/PROTOCOL`."""
    return ", ".join(
        f"{format_port_binding(port.get('address', ''), port['public'])}->{port['private']}/{port['protocol']}"
        for port in ports
    )


def print_job_code(
    out: Output, job_id: str, metadata: Mapping[str, str], allocations: Sequence[answers.Allocation]
) -> None:
    """Print the commit of a script's project, the versions of its packages, and the command that fetches both."""
    pins = next(filter(None, (allocation.get("pins") for allocation in allocations)), None)
    if (code := JobCode.find(metadata, Pins(**pins) if pins else None)) is None:
        return
    if code.commit:
        out.print_line(f"Git commit: {code.commit[:10]}" + (", with changes" if code.has_changes else ""))
    if code.pins:
        packages = ", ".join(f"{name} {version}" for name, version in code.pins.versions.items())
        out.print_line(f"Python {code.pins.python} with {packages or 'no packages'}")
    out.print_line(f"to reproduce it: {DMS} deployments cp --code {job_id[:8]} FOLDER")


def print_job_results(out: Output, results: answers.ResultsSummary | None) -> None:
    """Print the newest files, and the age of the site's copy."""
    if results is None:
        return
    if results["problem"]:
        out.print_line(f"the results cannot be listed: {results['problem']}")
    if results["files"]:
        bound = "" if results["is_complete"] else "at least "
        source = ", as last saved" if results["is_from_copy"] else ""
        out.print_line(f"results: {bound}{format_count(results['total'], 'file')}{source}")
        rows = [
            [file["name"], format_byte_size(file["size_bytes"]), _format_age(file["changed_at"])]
            for file in results["files"]
        ]
        out.print_table(build_table(["newest files", "size", "changed"], rows))
    if copy := results["copy"]:
        age = f"from {_format_age(copy['taken_at'])}" if copy["taken_at"] else "none yet"
        out.print_line(f"copy on your site: {age}. {copy['reason']}".rstrip())


def print_job_use(out: Output, use: answers.JobUse | None) -> None:
    """Print the figures that are known."""
    if use is None:
        return
    for gpu in use["gpus"]:
        figures = []
        if gpu["busy_percent"] is not None:
            figures.append(f"{gpu['busy_percent']:.0f} % busy")
        if gpu["memory"]:
            users = " used by all programs" if gpu["includes_other_programs"] else ""
            figures.append(f"{_format_byte_use(gpu['memory'])}{users}")
        if figures:
            out.print_line(f"GPU {gpu['index']}: {', '.join(figures)}")
    for name, byte_use in (("memory", use["memory"]), ("disk", use["disk"])):
        if byte_use:
            out.print_line(f"{name}: {_format_byte_use(byte_use)}")
    if use["cost"]:
        out.print_line(f"cost so far: {' and '.join(money['words'] for money in use['cost'])}")


def _format_byte_use(use: answers.ByteUse) -> str:
    used = format_byte_size(use["used_bytes"])
    return f"{used} of {format_byte_size(use['limit_bytes'])}" if use["limit_bytes"] else used


def _format_age(timestamp: str) -> str:
    return format_relative_time(datetime.fromisoformat(timestamp), datetime.now(UTC))


def print_metrics(out: Output, metrics: answers.JobMetrics | None) -> None:
    """Print the main figures of each curve, and what was left out. Print nothing without any."""
    if metrics is None:
        return
    if rows := [[curve["name"], curve["description"]] for curve in metrics["curves"]]:
        out.print_table(build_table(["metric", "values"], rows))
    for note in metrics["notes"]:
        out.print_line(note)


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
