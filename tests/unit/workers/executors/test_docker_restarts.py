"""Whether an end belongs to the engine's restart, at the edges of the times."""

from __future__ import annotations

import socket
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psutil
import pytest

from workers.executors.base import ExecutorError
from workers.executors.docker import causes
from workers.executors.docker.causes import (
    find_engine_start_time,
    read_process_start_time,
    spans_engine_start,
    was_stopped_by_shutdown,
)

BEGAN = datetime(2026, 1, 1, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return BEGAN + timedelta(seconds=seconds)


@pytest.mark.parametrize(
    ("started", "ended", "expected"),
    [(-100, -1, True), (-100, 60, True), (-100, 61, False), (0, 1, False), (5, 6, False)],
)
def test_it_ran_before_the_engine_began(started: float, ended: float, expected: bool) -> None:
    assert spans_engine_start(BEGAN, at(started), at(ended)) is expected


@pytest.mark.parametrize(
    ("booted", "ended", "expected"),
    [
        (-9_000, -29, True),
        (-9_000, -31, False),
        (-20, -300, True),
        (-20, -40_000, True),  # the machine was off for the night
        (-20, -10, True),
        # The machine's start says nothing of what ended after it.
        (-100, -50, False),
    ],
)
def test_it_ended_shortly_before_the_engine_began(booted: float, ended: float, expected: bool) -> None:
    assert was_stopped_by_shutdown(BEGAN, at(booted), at(ended), killed=False) is expected


@pytest.mark.parametrize(("ended", "expected"), [(-31, True), (-599, True), (-601, False)])
def test_what_a_signal_ended_may_have_ended_longer_before(ended: float, expected: bool) -> None:
    assert was_stopped_by_shutdown(BEGAN, at(-9_000), at(ended), killed=True) is expected


def test_an_engine_that_takes_no_connections_any_more_is_asked_later(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        find_engine_start_time(f"unix://{path}")  # something listens: whatever it is, it is no fault
    with pytest.raises(ExecutorError, match="takes no connections") as fault:
        find_engine_start_time(f"unix://{path}")
    assert fault.value.transient


def test_behind_a_service_manager_the_first_pid_file_that_exists_names_the_engine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "machine.pid").write_text("1")
    monkeypatch.setattr(causes, "PID_FILES", (tmp_path / "container.pid", tmp_path / "machine.pid"))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        began = find_engine_start_time(f"unix://{tmp_path}/s")
    assert began and abs(began - read_process_start_time(psutil.Process(1))) < timedelta(seconds=0.01)


def test_the_start_of_a_process_is_known_to_a_tick_of_the_clock() -> None:
    before = datetime.now(UTC)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        started = read_process_start_time(psutil.Process(process.pid))
    assert before - timedelta(seconds=0.02) <= started <= datetime.now(UTC)
