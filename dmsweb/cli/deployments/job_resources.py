"""The lines of `show` about a job's code and results, and about what it uses."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from capabilities.rules.product import DMS
from deployments.code.summary import JobCode
from deployments.scripts.pins import Pins
from dmsweb.cli.common.output import Output, build_table
from dmsweb.client import answers
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_count, format_relative_time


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
