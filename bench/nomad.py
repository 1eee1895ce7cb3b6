"""The same work on Nomad and on a site, in turns on one engine: from the first request to the engine's last event.

It needs root, and the program `nomad` on PATH. DMS_BENCH_FIGURES=nomad-list,nomad-exec measures only those figures.
DMS_BENCH_CONTAINERS=10 takes ten containers in place of fifty.

The figures are medians. A round begins when the containers and networks of the last one are removed. Remove unused
networks before a run: their firewall rules stay in the engine, and only the site creates networks.

Both get the same local image, command and reservations, and the same limit of 64 MiB. Eight clients send the requests.
Both store their state on disk and keep the containers' logs. Where their defaults differ, each keeps its own:

                    the site                                        Nomad
    network         one for each deployment, with name resolution   the engine's default bridge for all
    0.02 cores      a limit                                         a weight; a limit would slow Nomad's starts
    first process   an init                                         the command
    requests        need a token, and enter the audit log           no access control

The site's network, init and processor limit make Docker itself about a tenth slower at stopping fifty containers. The
site stops sixteen of one owner at a time, and meanwhile saves the logs of the stopped ones and removes them.

`nomad-memory` is the PSS of all processes at rest. `nomad-list` and `nomad-exec` time the command lines from start to
end, including any shim of the first `python3` on PATH. `./dms ps` takes 0.34 s, and `nomad job status` 0.12 s.
"""

import itertools
import json
import os
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import docker
import psutil

from bench import deploy_one, idle
from bench.deploy_50 import COMMAND, CORES, COUNT, PATIENCE_S, RAM_MIB, THREADS
from bench.deploy_one import IMAGE
from bench.nomad_agent import CORE_MHZ, Agent, time_command
from bench.result import Result
from bench.site import ROOT, BenchSite
from bench.turns import in_turns

DISK_MIB = 64
CONTAINERS = int(os.environ.get("DMS_BENCH_CONTAINERS", COUNT))
# The pause before a stop, in which both finish the bookkeeping of their starts. Nomad may otherwise leave a container.
SETTLE_S = 5.0
# The label by which the containers of one round are known.
MARK = "bench.round"


@dataclass(frozen=True, slots=True)
class Work:
    """`deployments` of `each` containers. Short tasks are measured to their end, and services to their start.

    With `stop`, the time runs from the request to stop them to their end.
    """

    name: str
    bar: float
    rounds: int
    deployments: int
    each: int
    short: bool = False
    stop: bool = False
    cores: float = CORES
    patience_s: float = PATIENCE_S

    @property
    def command(self) -> list[str]:
        return ["echo", "done"] if self.short else COMMAND


WORKS = (
    Work("nomad-one", 1.0, 10, deployments=1, each=1),
    Work("nomad-50", 0.8, 2, deployments=1, each=CONTAINERS),
    Work("nomad-50-apart", 1.0, 2, deployments=CONTAINERS, each=1),
    Work("nomad-50-tasks", 1.0, 2, deployments=CONTAINERS, each=1, short=True),
    Work("nomad-50-stop", 1.0, 2, deployments=1, each=CONTAINERS, stop=True),
)
# The container in which commands run. Its cores are a limit only on the site, and a small one would slow the engine.
AT_HAND = Work("commands", 0, 41, deployments=1, each=1, cores=1)
# The seconds that our commands may take longer than Nomad's. A list has no bar: its time is the start of Python.
MORE_S = {"nomad-list": None, "nomad-exec": 0.3}
MEMORY, MEMORY_BAR = "nomad-memory", 2.8
FIGURES = (MEMORY, *MORE_S, *(work.name for work in WORKS))
# Submits a work whose containers have a mark, and takes it away at the end of the context.
Submit = Callable[[Work, str], AbstractContextManager[None]]


def ensemble_for(work: Work, mark: str, *, count: int) -> dict[str, object]:
    """Return an ensemble with `count` containers of the work."""
    allocation = {
        "type": "task" if work.short else "service",
        "executor": "docker",
        "resources": {
            "cpu": {"cores": work.cores},
            "ram": {"size": f"{RAM_MIB}MiB"},
            "disk": {"size": f"{DISK_MIB}MiB"},
        },
        "execution": {"type": "docker", "image": IMAGE, "cmd": work.command, "labels": {MARK: mark}},
    }
    names = [f"work{number}" for number in range(count)]
    return {"allocations": dict.fromkeys(names, allocation), "nodes": {"here": {"allocations": names}}}


@contextmanager
def on_site(site: BenchSite, work: Work, mark: str) -> Iterator[None]:
    """Have the work on the site."""
    ensemble = ensemble_for(work, mark, count=work.each)
    body = {"Ensemble": json.dumps(ensemble), "DeadlineSeconds": PATIENCE_S, "Name": mark}
    with ThreadPoolExecutor(THREADS) as pool:
        answers = list(pool.map(partial(site.post, "/dms/node/deployment/new"), [body] * work.deployments))
    try:
        yield
    finally:
        for answer in [] if work.short else answers:
            site.post("/dms/node/deployment/shutdown", {"ID": answer["EnsembleID"]})
        # Ask the engine first, as for Nomad. Polling the site would slow a stop that is being measured.
        _await_removal(mark)
        for answer in answers:
            site.wait(answer["EnsembleID"], {"Completed"})


@contextmanager
def on_nomad(agent: Agent, work: Work, mark: str) -> Iterator[None]:
    """Have the work on Nomad: a job for each deployment."""
    command, *arguments = work.command
    task = {
        "Name": "work",
        "Driver": "docker",
        "Config": {"image": IMAGE, "command": command, "args": arguments, "labels": [{MARK: mark}]},
        "Resources": {"CPU": round(work.cores * CORE_MHZ), "MemoryMB": RAM_MIB},
        "LogConfig": {"MaxFiles": 2},  # its usual ten would not fit the disk
    }
    group = {"Name": "work", "Count": work.each, "EphemeralDisk": {"SizeMB": DISK_MIB}, "Tasks": [task]}
    job = {"Type": "batch" if work.short else "service", "TaskGroups": [group]}
    names = [f"{mark}-{number}" for number in range(work.deployments)]
    agent.send("POST", [("/jobs", {"Job": job | {"ID": name}}) for name in names])
    try:
        yield
    finally:
        agent.send("DELETE", [(f"/job/{name}", None) for name in names])
        _await_removal(mark)


def measure(engine: docker.APIClient, work: Work, submit: Submit) -> float:
    """Return the seconds until the engine has reported all containers of the work. Return when they are removed."""
    mark, count = uuid.uuid4().hex, work.deployments * work.each
    filters = {"label": f"{MARK}={mark}", "type": "container"}
    limit = int(time.time() + work.patience_s)
    with ExitStack() as streams:

        def subscribe(event: str) -> Iterator[Any]:
            events = engine.events(until=limit, filters=filters | {"event": event}, decode=True)
            return streams.enter_context(closing(events))

        stream = subscribe("die" if work.short else "start")
        begun = time.time()
        with submit(work, mark):
            events = list(itertools.islice(stream, count))
            good = [event for event in events if event["Actor"]["Attributes"].get("exitCode", "0") == "0"]
            if len(good) < count:
                raise RuntimeError(
                    f"{work.name}: only {len(good)} of {count} containers have done their work"
                )
            if work.stop or (count > 1 and not work.short):
                time.sleep(SETTLE_S)
            if work.stop:
                stream = subscribe("die")
                begun = time.time()
        if work.stop:
            events = list(itertools.islice(stream, count))
    # A site keeps one network for its next deployment. Further ones would help its next round, or delay Nomad's.
    of_node = {"label": f"dms.node={events[0]['Actor']['Attributes'].get('dms.node')}"}
    while (
        engine.containers(all=True, filters={"label": filters["label"]})
        or len(engine.networks(filters=of_node)) > 1
    ):
        if time.time() > limit:
            raise TimeoutError(f"{work.name}: the containers or networks of {MARK}={mark} remain")
        time.sleep(0.2)
    return float(max(event["timeNano"] for event in events)) / 1e9 - begun


@dataclass(frozen=True, slots=True)
class Pair:
    """A site and an agent of Nomad on one engine."""

    engine: docker.APIClient
    site: BenchSite
    agent: Agent

    def compared(
        self, work: Work, ours: Callable[[BenchSite, Work, str], AbstractContextManager[None]]
    ) -> Result:
        """Measure a work on both in turns; `ours` has it on the site."""
        ways: dict[str, Submit] = {"ours": partial(ours, self.site), "Nomad": partial(on_nomad, self.agent)}
        turns = {who: partial(measure, self.engine, work, submit) for who, submit in ways.items()}
        return Result.at_most(work.bar, work.name, *in_turns(work.rounds, turns), "s")


@contextmanager
def both() -> Iterator[Pair]:
    """Run a site and an agent. Each has started one container already, since a first start does not count."""
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-") as name,
        closing(docker.from_env()) as client,
        Agent(Path(name) / "nomad", THREADS) as agent,
        BenchSite(Path(name) / "site") as site,
    ):
        site.onboard()
        deploy_one.until_running(site)  # builds the image
        measure(client.api, WORKS[0], partial(on_nomad, agent))
        yield Pair(client.api, site, agent)


def commands(site: BenchSite, agent: Agent, figures: Collection[str]) -> list[Result]:
    """Measure a list and `exec NAME true` of both command lines in turns, each from its start to its end."""
    name = f"hand-{uuid.uuid4().hex[:8]}"
    environment = os.environ | {"DMS_HOME": str(site.home)}
    with on_site(site, AT_HAND, name), on_nomad(agent, AT_HAND, f"{name}-nomad"):
        site.wait(name, {"Running"})
        allocation = _running_on(agent, f"{name}-nomad-0")
        words = {
            "nomad-list": (["ps"], ["job", "status"]),
            "nomad-exec": (["exec", name, "true"], ["alloc", "exec", allocation, "true"]),
        }
        results = []
        for figure in figures:
            ours, theirs = words[figure]
            print(figure, file=sys.stderr, flush=True)
            turns: dict[str, Callable[[], float]] = {
                "ours": partial(time_command, [str(ROOT / "dms"), *ours], environment),
                "Nomad": partial(agent.timed, *theirs),
            }
            medians = in_turns(AT_HAND.rounds, turns)
            if (more_s := MORE_S[figure]) is None:
                results.append(Result(figure, *medians, "s"))
            else:
                results.append(Result.within(more_s, figure, *medians, "s"))
    return results


def _running_on(agent: Agent, job: str) -> str:
    """Return the id of a job's allocation once it runs."""
    limit = time.monotonic() + PATIENCE_S
    while time.monotonic() < limit:
        for allocation in agent.send("GET", [(f"/job/{job}/allocations", None)])[0]:
            if allocation["ClientStatus"] == "running":
                return str(allocation["ID"])
        time.sleep(0.2)
    raise TimeoutError(f"Nomad does not start {job}")


def _await_removal(mark: str) -> None:
    """Wait until the containers with this mark are gone. Nomad would leave its own behind if it ended now."""
    limit = time.monotonic() + PATIENCE_S
    with closing(docker.from_env()) as client:
        while client.api.containers(all=True, filters={"label": f"{MARK}={mark}"}):
            if time.monotonic() > limit:
                raise TimeoutError(f"the containers of {MARK}={mark} remain")
            time.sleep(0.2)


def chosen(text: str, figures: Sequence[str] = FIGURES) -> list[str]:
    """Return the figures that a list with commas names; all for an empty one."""
    named = text.replace(",", " ").split()
    if unknown := [name for name in named if name not in figures]:
        raise SystemExit(f"DMS_BENCH_FIGURES: no figure {', '.join(unknown)}; there are {', '.join(figures)}")
    return [name for name in figures if name in named or not named]


def run() -> list[Result]:
    """Measure each work on both in turns; the floor is Nomad."""
    figures = chosen(os.environ.get("DMS_BENCH_FIGURES", ""))
    results: list[Result] = []
    with both() as pair:
        if MEMORY in figures:
            ours, agent = idle.memory_at_rest_mb(pair.site), psutil.Process(pair.agent.pid)
            theirs = idle.memory_mb([agent, *agent.children(recursive=True)])
            results.append(Result.at_most(MEMORY_BAR, MEMORY, ours, theirs, "MB"))
        if of_commands := [name for name in figures if name in MORE_S]:
            results += commands(pair.site, pair.agent, of_commands)
        for work in (work for work in WORKS if work.name in figures):
            print(work.name, file=sys.stderr, flush=True)
            results.append(pair.compared(work, on_site))
    return results
