"""A task that is `alone` runs once at a time in all workers of a home."""

import os
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest
from celery import Celery

from capabilities.rules.file_locks import hold_file_lock_if_free, hold_file_lock_when_free, is_file_locked
from workers.runtime.task_locks import remove_stale_task_locks, run_exclusively

HOLD = """
from workers.runtime.task_locks import run_exclusively
def work():
    print("inside", flush=True)
    input()
work.__module__ = "shared"
run_exclusively(work)()
"""


def test_lock_held_by_another_process_blocks_the_task_until_that_process_dies() -> None:
    runs = []

    def work() -> None:
        runs.append(1)

    work.__module__ = "shared"
    command = [sys.executable, "-c", f"import dmsweb.celery\n{HOLD}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as other:
        try:
            assert other.stdout.readline() == "inside\n"
            run_exclusively(work)()
            assert runs == []
        finally:
            other.kill()
    run_exclusively(work)()
    assert runs == [1]


@pytest.mark.django_db
@pytest.mark.parametrize(("from_beat", "expected"), [(False, 2), (True, 1)])
def test_run_is_repeated_only_if_a_wake_up_was_rejected_during_it(from_beat: bool, expected: int) -> None:
    runs = []
    begun, free = threading.Event(), threading.Event()

    @run_exclusively
    def work() -> None:
        runs.append(1)
        begun.set()
        free.wait(30)

    task = Celery(set_as_current=False).task(work, shared=False)
    first = threading.Thread(target=work)
    first.start()
    assert begun.wait(30)
    for _ in range(3):
        task.apply(headers={"celery_beat_task": from_beat})
    assert runs == [1]
    free.set()
    first.join()
    assert len(runs) == expected


def test_failed_run_releases_its_lock() -> None:
    @run_exclusively
    def work() -> None:
        raise LookupError

    for _ in range(2):
        with pytest.raises(LookupError):
            work()


def test_lock_files_of_a_killed_worker_are_deleted_after_a_day(settings) -> None:
    folder = settings.DMS_HOME.path("run", "tasks")
    with hold_file_lock_if_free(folder / "runs"):
        for name in ("killed", "killed.wanted", "new.wanted"):
            (folder / name).touch()
        for name in ("runs", "killed", "killed.wanted"):
            os.utime(folder / name, (0, 0))
        remove_stale_task_locks()
        left = {path.name for path in folder.iterdir()}
    assert left & {"runs", "killed", "killed.wanted", "new.wanted"} == {"runs", "new.wanted"}


def test_waiter_gets_the_lock_after_its_holder_and_leaves_no_file(tmp_path) -> None:
    path = tmp_path / "lock"
    with ExitStack() as holder:
        assert holder.enter_context(hold_file_lock_if_free(path))
        with hold_file_lock_when_free(path, wait=holder.close):
            holder.close()  # it would delete the file now, had nobody waited for it
            assert is_file_locked(path)
    assert not is_file_locked(path) and not path.exists()
