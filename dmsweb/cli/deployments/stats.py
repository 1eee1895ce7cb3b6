"""`stats`: shows the resource use of running allocations, once or with every new sample."""

import shlex
import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

import click

from deployments.rules.states import TERMINAL
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.common.terminal_filter import get_unfiltered_stdout
from dmsweb.client import answers
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.states import get_state_label

STATS: Final = "/dms/node/allocation/stats"
POLL_S = 1.0
HEADERS = (
    "deployment", "allocation", "cpu", "of", "memory", "of", "net in", "net out", "read", "write", "disk", "pids",
)  # fmt: skip
ENDED_STATUSES = frozenset({"completed", "failed", "terminated", "stopped"})
CLEAR_SCREEN = b"\x1b[2J\x1b[1;1H"


@cli_command(
    "stats",
    help="Show how much CPU, memory, network, disk and GPU the allocations of a deployment use. "
    "Without DEPLOYMENT, show all running allocations.",
)
@click.argument("deployment", default="", shell_complete=complete_deployment_names)
@click.option("--watch", is_flag=True, help="Show every new sample until nothing runs or you press Ctrl-C.")
def stats(session: Session, deployment: str, watch: bool) -> None:
    """Invoke /dms/node/allocation/stats; with --watch repeatedly, and then --json prints one document per line."""
    if not watch:
        response = fetch_allocation_stats(session, deployment)
        session.show(response, lambda out: print_stats_table(out, response))
        return
    for response in poll_stats_samples(session, deployment):
        if session.json:
            session.output.print_json_line(response)
            continue
        if sys.stdout.isatty():
            get_unfiltered_stdout().write(CLEAR_SCREEN)
        session.output.print_line(time.strftime("%H:%M:%S"))
        print_stats_table(session.output, response)


def fetch_allocation_stats(session: Session, deployment: str) -> answers.AllocationStatsResponse:
    """Return the response of the behavior with the allocations of all pages."""
    return session.whole(STATS, "Allocations", EnsembleID=deployment)


def poll_stats_samples(session: Session, deployment: str) -> Iterator[answers.AllocationStatsResponse]:
    """Yield the response now and after each new sample, until no allocation of the deployment can run any more."""
    seen: str | None = ""
    while True:
        response = fetch_allocation_stats(session, deployment)
        newest = max((usage["at"] for usage in response["Allocations"] if usage["at"]), default=None)
        if newest != seen:
            yield response
            seen = newest
            if newest is not None:
                time.sleep(max(0.0, response["IntervalSeconds"] - 2 * POLL_S))
        if deployment and _has_ended(session, deployment, response):
            return
        if session.interrupted:
            raise KeyboardInterrupt
        time.sleep(POLL_S)


def _has_ended(session: Session, deployment: str, response: answers.AllocationStatsResponse) -> bool:
    if response["Allocations"]:
        return all(usage["status"] in ENDED_STATUSES for usage in response["Allocations"])
    # The deployment has no allocations: it was not placed yet, or it never will be.
    return session.call("/dms/node/deployment/status", {"ID": deployment})["Status"] in TERMINAL


def print_stats_table(out: Output, response: answers.AllocationStatsResponse) -> None:
    """Print one line for each allocation, and one for each of its GPUs."""
    names = _build_display_names(response["Allocations"])
    rows = [[*names[usage["id"]], *_build_usage_row(usage)] for usage in response["Allocations"]]
    out.print_table(build_table(HEADERS, rows))
    for usage in response["Allocations"]:
        for gpu in usage["gpus"]:
            out.print_line(
                f"  {' '.join(names[usage['id']])}  GPU {gpu['index']} {gpu['model']}: {_format_gpu_usage(gpu)}"
            )


def _build_usage_row(usage: answers.AllocationUsage) -> list[str]:
    percent = usage["cpu_percent"]
    return [
        get_state_label(usage["status"])
        if usage["at"] is None
        else "-"
        if percent is None
        else f"{percent:.1f} %",
        f"{usage['cpu_cores_granted']:g} cores",
        _format_size(usage["ram_used_bytes"]),
        _format_size(usage["ram_limit_bytes"]),
        _format_size(usage["rx_bytes_per_s"], "/s"),
        _format_size(usage["tx_bytes_per_s"], "/s"),
        _format_size(usage["read_bytes_per_s"], "/s"),
        _format_size(usage["written_bytes_per_s"], "/s"),
        _format_size(usage["disk_used_bytes"]),
        "-" if usage["pids"] is None else str(usage["pids"]),
    ]


def _build_display_names(allocations: list[answers.AllocationUsage]) -> dict[str, tuple[str, str]]:
    """Return the words that name each allocation for `exec` and `logs`; deployments of the same name get their ids."""
    deployment_titles = {
        usage["deployment_id"]: usage.get("deployment_full_name", usage["deployment"])
        for usage in allocations
    }
    uses = Counter(deployment_titles.values())
    labels = {
        key: shlex.quote(name) if uses[name] == 1 else key[:8] for key, name in deployment_titles.items()
    }
    return {usage["id"]: (labels[usage["deployment_id"]], usage["name"]) for usage in allocations}


def _format_gpu_usage(gpu: answers.GpuPortion) -> str:
    busy = "" if gpu["busy_percent"] is None else f"{gpu['busy_percent']:.0f} % busy, "
    own = gpu["vram_used_bytes"]
    memory = (
        f"{_format_size(gpu['vram_used_by_all_bytes'])} used by all" if own is None else _format_size(own)
    )
    return f"{busy}{memory} of {_format_size(gpu['vram_granted_bytes'])}"


def _format_size(value: float | None, per: str = "") -> str:
    return "-" if value is None else f"{format_byte_size(int(value))}{per}"
