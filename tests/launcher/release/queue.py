"""Runs the jobs side by side, and leaves no process behind."""

import os
import tempfile
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from threading import Event

import psutil

from dmsweb.launch.environment import print_setup_progress
from tests.launcher.pytest_run import ROOT_VARIABLE
from tests.launcher.release.idleness import IdlenessMeter
from tests.launcher.release.jobs import Capacity, Module, find_next_job, plan_jobs
from tests.launcher.release.process import JobProcess
from tests.launcher.release.results import ResultStore, describe_revision

POLL_S = 0.2
TEARDOWN_S = 180.0
TERMINATE_S = 20.0


def run_queue(modules: Iterable[Module], store: ResultStore, capacity: Capacity, interrupted: Event) -> None:
    """Run the modules that have not passed yet, until all have ended or `interrupted` is set."""
    waiting = plan_jobs(module for module in modules if not store.has_passed(module))
    running: list[JobProcess] = []
    began, meter = time.monotonic(), IdlenessMeter()
    print_setup_progress(f"{len(waiting)} jobs to run")
    with tempfile.TemporaryDirectory(prefix="dms-test-", ignore_cleanup_errors=True) as root:
        Path(root).chmod(0o711)  # PostgreSQL runs as another user
        environment = {**os.environ, ROOT_VARIABLE: root}
        try:
            while (waiting or running) and not interrupted.is_set():
                limit = capacity.extend_for_idle_machine() if meter.poll_idle_window() else capacity
                while job := find_next_job(waiting, [process.job for process in running], limit):
                    waiting.remove(job)
                    running.append(JobProcess(job, store.checkout, store.folder, environment))
                    limit = capacity  # the next window shows whether there is time for another one
                time.sleep(POLL_S)
                for process in [process for process in running if process.has_ended()]:
                    running.remove(process)
                    outcome = _save_results(process, store)
                    elapsed = timedelta(seconds=round(time.monotonic() - began))
                    print_setup_progress(
                        f"{elapsed} {len(waiting) + len(running):3} left  {process.job}: {outcome}"
                    )
        finally:
            _interrupt_jobs(running)
            _end_remaining_processes(root)


def _save_results(process: JobProcess, store: ResultStore) -> str:
    """Store the results of an ended job, and return its outcome in words."""
    results = process.read_results()
    revision = process.revision
    if describe_revision(store.checkout) != revision:
        revision += ", changed while the tests ran"
    for module in process.job.modules:
        store.save(module, replace(results[module.path], revision=revision))
    return f"FAILED, see {process.log}" if any(result.failed for result in results.values()) else "ok"


def _interrupt_jobs(running: Collection[JobProcess]) -> None:
    if running:
        print_setup_progress("waiting for the running tests to stop their sites")
    for process in running:
        process.interrupt()
    deadline = time.monotonic() + TEARDOWN_S
    while time.monotonic() < deadline and not all(process.has_ended() for process in running):
        time.sleep(POLL_S)


def _end_remaining_processes(root: str) -> None:
    """End what this run's tests have left. Sites detach from their parents, but keep the run's variable."""
    remaining = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.environ().get(ROOT_VARIABLE) == root:
                process.terminate()
                remaining.append(process)
    for process in psutil.wait_procs(remaining, TERMINATE_S)[1]:
        with suppress(psutil.Error):
            process.kill()
