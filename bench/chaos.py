"""Kill everything but the database, at random moments, and see that nothing acknowledged is lost.

Tasks, services and their dependencies are submitted while worker, web, Redis and supervisor are killed, Redis is
wiped and the Docker Engine is killed and restarted. Then it is quiet, and every deployment must be where it belongs.
`--seed N` makes another run, and DMS_BENCH_PROCESSES=2 one with two web processes and two workers on PostgreSQL. The
figure is the time from the last fault until all is right; the floor is how long a deployment takes when nothing is
broken.
"""

import json
import os
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from bench import chaos_checks
from bench.chaos_plan import Plan, Submission, plan
from bench.chaos_world import Unreachable, Watcher, World, until
from bench.result import Result
from tests.support.own_engine import run_own_engine
from tests.support.services import find_free_port, run_postgres

SEED = 1
# The bar is for a quiet machine: how long a busy one takes to start 50 containers anew says nothing of what is lost.
SETTLED_S = 300.0


@dataclass
class Report:
    """What was done, what was looked at, and what was wrong with it."""

    seed: int
    injected: list[str] = field(default_factory=list)
    acknowledged: int = 0
    looks: int = 0
    attempts: int = 0
    engine_restarts: int = 0
    settled_s: float = 0.0
    plain_s: float = 0.0
    faults: list[str] = field(default_factory=list)

    def lines(self) -> list[str]:
        """Return what a person wants to read."""
        whole = "; ".join(self.injected)
        checked = (
            "every acknowledged deployment in its right state, never two attempts at once, no container, network, "
            "volume of the engine, folder, ledger line, port or lease left"
        )
        return [
            f"seed {self.seed}: injected {len(self.injected)}: {whole}",
            f"{self.acknowledged} deployments acknowledged, {self.attempts} attempts",
            f"{self.engine_restarts} attempts ended by the engine's restart",
            f"all right {self.settled_s:.1f} s after the last fault; looked at the engine {self.looks} times",
            f"checked: {checked}",
            *(f"WRONG: {fault}" for fault in self.faults),
        ]


class Submitter:
    """Submits until it is acknowledged: a name that is there already was acknowledged without our hearing it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.acknowledged: dict[str, str] = {}
        self._threads: list[threading.Thread] = []

    def begin(self, submission: Submission) -> None:
        """Submit it in a thread of its own, and cancel it if that is part of it."""

        def work() -> None:
            payload = {"Ensemble": json.dumps(submission.ensemble)}
            limit = time.monotonic() + SETTLED_S
            while time.monotonic() < limit:
                try:
                    self.acknowledged[submission.name] = self._submit(submission.name, payload)
                    break
                except Unreachable:
                    time.sleep(0.3)
            if submission.cancel_after_s and submission.name in self.acknowledged:
                time.sleep(submission.cancel_after_s)
                self.end(self.acknowledged[submission.name])

        thread = threading.Thread(target=work, name=submission.name, daemon=True)
        thread.start()
        self._threads.append(thread)

    def _submit(self, name: str, payload: dict[str, Any]) -> str:
        there = [deployment for deployment in self._world.all("/deployments/") if deployment["name"] == name]
        if there:
            return str(there[0]["id"])
        # The site may still carry out a request that we gave up. So only an error or a broken connection repeats it.
        return str(self._world.call("/dms/node/deployment/new", payload, timeout_s=SETTLED_S)["EnsembleID"])

    def end(self, key: str) -> None:
        """Shut a deployment down, however long the site does not answer; one that has ended already is well."""

        def asked() -> bool:
            try:
                self._world.call("/dms/node/deployment/shutdown", {"ID": key})
            except RuntimeError as refused:
                return "ended" in str(refused) or "Completed" in str(refused) or "409" in str(refused)
            return True

        until(asked, timeout_s=SETTLED_S)

    def join(self) -> None:
        """Wait for all of them."""
        for thread in self._threads:
            thread.join(SETTLED_S * 2)


def storm(made: Plan, said: Callable[[str], None]) -> Report:
    """Do what the plan says and return what came of it."""
    report = Report(made.seed)
    folder = Path(tempfile.mkdtemp(prefix="dms-chaos-"))
    try:
        (folder / "engine").mkdir()
        database = run_postgres() if made.processes > 1 else nullcontext("")
        with run_own_engine(folder / "engine") as engine, database as url:
            settings = dict.fromkeys(("DMS_WEB_PROCESSES", "DMS_WORKER_PROCESSES"), str(made.processes))
            settings |= {"DATABASE_URL": url} if url else {}
            world = World(folder / "home", engine, find_free_port(), said, settings)
            world.up()
            try:
                world.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "4GiB", "--no-gpu")
                _storm(world, made, report)
            finally:
                world.cli("down")
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return report


def _storm(world: World, made: Plan, report: Report) -> None:
    submitter = Submitter(world)
    with Watcher(world.engine) as watcher:
        report.plain_s = _plain(world)
        for number, part in enumerate(made.rounds):
            world.said(f"round {number + 1}")
            begun = time.monotonic()
            steps: list[tuple[float, Callable[[], None]]] = [
                (submission.at_s, partial(submitter.begin, submission)) for submission in part.submissions
            ]
            steps += [(injection.at_s, partial(world.inject, injection)) for injection in part.injections]
            for at_s, step in sorted(steps, key=lambda pair: pair[0]):
                time.sleep(max(0.0, begun + at_s - time.monotonic()))
                step()
        quiet = time.monotonic()
        submitter.join()
        report.acknowledged = len(submitter.acknowledged)
        world.up()
        names = {submission.name for submission in made.submissions()}

        def wrong() -> list[str]:
            deployments = [
                deployment for deployment in world.all("/deployments/") if deployment["name"] in names
            ]
            return chaos_checks.standing(made, submitter.acknowledged, deployments)

        if not until(lambda: not wrong(), timeout_s=SETTLED_S):
            report.faults += wrong()
        report.settled_s = time.monotonic() - quiet
        for deployment in world.all("/deployments/"):
            if deployment["status"] not in {"Completed", "Failed"}:
                submitter.end(str(deployment["id"]))
        until(lambda: _over(world), timeout_s=SETTLED_S)
        until(lambda: not chaos_checks.left_over(world), timeout_s=90, every_s=3)
        report.faults += chaos_checks.left_over(world)
    attempts = chaos_checks.rows(world)["attempts"]
    report.injected = world.injected
    report.attempts = sum(map(len, attempts.values()))
    report.engine_restarts = chaos_checks.engine_restarts(attempts)
    report.looks = watcher.looks
    report.faults += [f"two at once: {duplicate}" for duplicate in watcher.doubles]


def _plain(world: World) -> float:
    """Return how long one task takes when nothing is broken."""
    begun = time.monotonic()
    tree = plan(0).submissions()[0].ensemble | {"metadata": {"name": "plain"}}
    key = world.call("/dms/node/deployment/new", {"Ensemble": json.dumps(tree)})["EnsembleID"]
    over: dict[str, Any] = {}

    def settled() -> bool:
        over.update(world.call("/dms/node/deployment/status", {"ID": key}))
        return over["Status"] in {"Running", "Completed", "Failed"}

    until(settled, timeout_s=SETTLED_S, every_s=0.1)
    took = time.monotonic() - begun
    if over["Status"] == "Failed":
        raise RuntimeError(f"a task failed where nothing was broken: {over}")
    world.call("/dms/node/deployment/shutdown", {"ID": key})
    return took


def _over(world: World) -> bool:
    return all(deployment["status"] in {"Completed", "Failed"} for deployment in world.all("/deployments/"))


def run() -> list[Result]:
    """Run one storm with the seed of DMS_BENCH_SEED; what is wrong makes it miss its bar."""
    seed = int(os.environ.get("DMS_BENCH_SEED") or SEED)
    made = plan(seed, processes=int(os.environ.get("DMS_BENCH_PROCESSES") or 1))
    report = storm(made, lambda text: print(f"  {text}", file=sys.stderr, flush=True))
    for line in report.lines():
        print(line, file=sys.stderr, flush=True)
    return [Result(f"chaos-seed-{seed}", report.settled_s, report.plain_s, "s", passed=not report.faults)]
