"""What containers did on several engines, from the engines' own events: to show that nothing ran twice."""

import json
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

EVENTS = (
    "events",
    "--format={{json .}}",
    "--filter=type=container",
    "--filter=event=start",
    "--filter=event=die",
)


@dataclass(frozen=True, slots=True, order=True)
class Run:
    """One container of an allocation, from its start to its end in ns; `until` 0: it runs still."""

    since: int
    until: int
    allocation: str
    engine: str
    container: str


def list_runs(engine: str, since_s: float, until_s: float, label: str) -> list[Run]:
    """Return what ran on an engine in the time; `engine` is the address of its socket."""
    told = subprocess.run(
        [
            *("docker", "-H", engine, *EVENTS),
            *("--since", f"{since_s:.6f}", "--until", f"{until_s:.6f}"),
        ],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    return _runs_in(told.stdout, engine, label)


def _runs_in(events: str, engine: str, label: str) -> list[Run]:
    open_ones: dict[str, tuple[int, str]] = {}
    found: list[Run] = []
    for line in events.splitlines():
        event = json.loads(line)
        marks, key, at = event["Actor"]["Attributes"], event["Actor"]["ID"], int(event["timeNano"])
        if event["Action"] == "start":
            open_ones[key] = (at, marks.get(label, "").partition("~")[0])  # whichever instance it is
        elif key in open_ones:
            began, allocation = open_ones.pop(key)
            found.append(Run(began, at, allocation, engine, key))
    found += [Run(began, 0, name, engine, key) for key, (began, name) in open_ones.items()]
    return [run for run in found if run.allocation]


def find_overlapping_runs(runs: Iterable[Run]) -> list[tuple[Run, Run]]:
    """Return every two containers of one allocation that ran at the same moment."""
    ordered: Sequence[Run] = sorted(runs)
    return [
        (one, other)
        for number, one in enumerate(ordered)
        for other in ordered[number + 1 :]
        if one.allocation == other.allocation and (one.until == 0 or other.since < one.until)
    ]
