"""Processes can be watched and signalled with a Python that lacks the pidfd calls, as conda-forge's does."""

import os
import select
import signal
import subprocess

import pytest

from workers.executors import sessions, syscalls


@pytest.fixture(autouse=True)
def without_wrappers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_session_is_signalled_without_python_pidfd_support() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as child:
        assert sessions.signal_session(child.pid, signal.SIGTERM)
        assert child.wait(10) == -signal.SIGTERM


def test_pidfd_becomes_readable_when_the_process_exits() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        pidfd = syscalls.pidfd_open(child.pid)
        poll = select.poll()
        poll.register(pidfd, select.POLLIN)
        assert not poll.poll(0)
    assert poll.poll(0)
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_send_signal(pidfd, 0)
    os.close(pidfd)
