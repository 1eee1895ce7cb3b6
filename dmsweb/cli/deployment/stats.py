"""`stats`: shows the resource use of running allocations, once or with every new sample."""

from __future__ import annotations

import shlex
import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

import click

from deployments.rules.states import TERMINAL
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb
from node.machine.rules.quantities import format_byte_size
from node.pages.rules.states import get_state_label

STATS: Final = "/dms/node/allocation/stats"
LOOK_S = 1.0
HEADERS = (
    "deployment", "allocation", "cpu", "of", "memory", "of", "net in", "net out", "read", "write", "disk", "pids",
)  # fmt: skip
OVER = frozenset({"completed", "failed", "terminated", "stopped"})


@verb(
    "stats",
    help="Show how much CPU, memory, network, disk and GPU the allocations of a deployment use. "
    "Without DEPLOYMENT, show all running allocations.",
)
@click.argument("deployment", default="", shell_complete=deployment_names)
@click.option("--watch", is_flag=True, help="Show every new sample until nothing runs or you press Ctrl-C.")
def stats(session: Session, deployment: str, watch: bool) -> None:
    """Invoke /dms/node/allocation/stats; with --watch repeatedly, and then --json prints one document per line."""
    if not watch:
        answer = everything(session, deployment)
        session.show(answer, lambda out: print_figures(out, answer))
        return
    for answer in samples(session, deployment):
        if session.json:
            session.output.json_line(answer)
            continue
        if sys.stdout.isatty():
            click.clear()
        session.output.line(time.strftime("%H:%M:%S"))
        print_figures(session.output, answer)


def everything(session: Session, deployment: str) -> answers.AllocationStatsResponse:
    """Return the response of the behavior with the allocations of all pages."""
    return session.whole(STATS, "Allocations", EnsembleID=deployment)


def samples(session: Session, deployment: str) -> Iterator[answers.AllocationStatsResponse]:
    """Yield the response now and after each new sample, until no allocation of the deployment can run any more."""
    seen: str | None = ""
    while True:
        answer = everything(session, deployment)
        newest = max((one["at"] for one in answer["Allocations"] if one["at"]), default=None)
        if newest != seen:
            yield answer
            seen = newest
            if newest is not None:
                time.sleep(max(0.0, answer["IntervalSeconds"] - 2 * LOOK_S))
        if deployment and _over(session, deployment, answer):
            return
        if session.interrupted:
            raise KeyboardInterrupt
        time.sleep(LOOK_S)


def _over(session: Session, deployment: str, answer: answers.AllocationStatsResponse) -> bool:
    if answer["Allocations"]:
        return all(one["status"] in OVER for one in answer["Allocations"])
    # The deployment has no allocations: it was not placed yet, or it never will be.
    return session.call("/dms/node/deployment/status", {"ID": deployment})["Status"] in TERMINAL


def print_figures(out: Output, answer: answers.AllocationStatsResponse) -> None:
    """Print one line for each allocation, and one for each of its GPUs."""
    names = _names(answer["Allocations"])
    rows = [[*names[one["id"]], *_row(one)] for one in answer["Allocations"]]
    out.table(table(HEADERS, rows))
    for one in answer["Allocations"]:
        for gpu in one["gpus"]:
            out.line(f"  {' '.join(names[one['id']])}  GPU {gpu['index']} {gpu['model']}: {_gpu(gpu)}")


def _row(one: answers.AllocationUsage) -> list[str]:
    percent = one["cpu_percent"]
    return [
        get_state_label(one["status"])
        if one["at"] is None
        else "-"
        if percent is None
        else f"{percent:.1f} %",
        f"{one['cpu_cores_granted']:g} cores",
        _size(one["ram_used_bytes"]),
        _size(one["ram_limit_bytes"]),
        _size(one["rx_bytes_per_s"], "/s"),
        _size(one["tx_bytes_per_s"], "/s"),
        _size(one["read_bytes_per_s"], "/s"),
        _size(one["written_bytes_per_s"], "/s"),
        _size(one["disk_used_bytes"]),
        "-" if one["pids"] is None else str(one["pids"]),
    ]


def _names(allocations: list[answers.AllocationUsage]) -> dict[str, tuple[str, str]]:
    """Return the words that name each allocation for `exec` and `logs`; deployments of the same name get their ids."""
    called = {one["deployment_id"]: one.get("deployment_full_name", one["deployment"]) for one in allocations}
    uses = Counter(called.values())
    words = {key: shlex.quote(name) if uses[name] == 1 else key[:8] for key, name in called.items()}
    return {one["id"]: (words[one["deployment_id"]], one["name"]) for one in allocations}


def _gpu(gpu: answers.GpuPortion) -> str:
    busy = "" if gpu["busy_percent"] is None else f"{gpu['busy_percent']:.0f} % busy, "
    own = gpu["vram_used_bytes"]
    memory = f"{_size(gpu['vram_used_by_all_bytes'])} used by all" if own is None else _size(own)
    return f"{busy}{memory} of {_size(gpu['vram_granted_bytes'])}"


def _size(value: float | None, per: str = "") -> str:
    return "-" if value is None else f"{format_byte_size(int(value))}{per}"
