"""A start may take as long as it gets on, and is given up when nothing goes on any more."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from dmsweb.launch.control import StartingSupervisor
from dmsweb.launch.processes.readiness import WINDOW_S, ActivitySampler

pytestmark = pytest.mark.ci


@pytest.fixture
def busy() -> Iterator[int]:
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as process:
        yield process.pid
        process.kill()


@pytest.fixture
def asking() -> Iterator[int]:
    """Give a process that waits for another one, which it has started and which works."""
    code = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'while True: pass'])"
    with subprocess.Popen([sys.executable, "-c", code], start_new_session=True) as process:
        until = time.monotonic() + 60
        while not Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text():
            assert time.monotonic() < until
        yield process.pid
        os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def waiting() -> Iterator[int]:
    with subprocess.Popen(["sleep", "600"]) as process:
        until = time.monotonic() + 30
        while "(sleep) S" not in Path(f"/proc/{process.pid}/stat").read_text():
            assert time.monotonic() < until
        yield process.pid
        process.kill()


def test_work_delegated_to_another_process_counts_as_startup_progress(asking: int) -> None:
    assert seen(asking)


def seen(*pids: int) -> bool:
    working = ActivitySampler()
    return any(working.sample(pids, now) for now in (0.0, WINDOW_S / 2, WINDOW_S))


def test_only_a_busy_process_counts_as_startup_progress(busy: int, waiting: int) -> None:
    assert seen(busy)
    assert seen(waiting, busy)
    assert not seen(waiting)
    assert not seen()


def reported(*lines: dict[str, object], pause_s: float) -> list[dict[str, object]]:
    """Return what a reader gets who gives up after a second without a word."""
    reader, writer = os.pipe()

    def report() -> None:
        for line in lines:
            time.sleep(pause_s)
            os.write(writer, json.dumps(line).encode() + b"\n")

    thread = threading.Thread(target=report)
    thread.start()
    process = subprocess.Popen(["true"])
    found = []
    for document in StartingSupervisor(process, reader, Path("/logs")).iter_reports(1.0):
        found.append(document)
        if "ready" in document or "fault" in document:
            break
    thread.join()
    process.wait()
    for end in (reader, writer):
        os.close(end)
    return found


def test_start_that_makes_progress_may_exceed_the_timeout() -> None:
    lines: list[dict[str, object]] = [{"working": True}] * 6
    lines.append({"ready": "http://127.0.0.1:1"})
    assert reported(*lines, pause_s=0.25)[-1] == {"ready": "http://127.0.0.1:1"}


def test_start_without_progress_fails_and_points_to_the_logs() -> None:
    (fault,) = reported(pause_s=0)
    assert "made no progress for 1 s" in str(fault["fault"])
    assert "/logs" in str(fault["hint"])
    assert "DMS_READY_TIMEOUT_S" in str(fault["hint"])
