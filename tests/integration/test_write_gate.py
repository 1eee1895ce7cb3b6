"""The SQLite write gate with real threads and real processes on a real file."""

import fcntl
import gc
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.db import OperationalError

from dmsweb.database.sqlite.base import DatabaseWrapper
from dmsweb.database.sqlite.gate import FairLock, GateTimeoutError, WriteGate
from tests.support.services import wait_for


def wrapper(path: Path | str, timeout_s: float = 30.0) -> DatabaseWrapper:
    """Return a connection to `path` outside Django's registry."""
    from django.db import connections

    settings: dict[str, Any] = connections.settings["default"] | {
        "ENGINE": "dmsweb.database.sqlite",
        "NAME": path,
        "OPTIONS": {
            "transaction_mode": "IMMEDIATE",
            "timeout": timeout_s,
            "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;",
        },
    }
    return DatabaseWrapper(settings, alias="gated")


class Block:
    """An atomic block on a connection that is not in Django's registry."""

    def __init__(self, connection: DatabaseWrapper) -> None:
        self.connection = connection

    def __enter__(self) -> None:
        self.connection.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
        self.connection.in_atomic_block = True

    def __exit__(self, kind: object, *rest: object) -> None:
        self.connection.in_atomic_block = False
        self.connection.rollback() if kind else self.connection.commit()
        self.connection.set_autocommit(True)


@pytest.fixture(autouse=True)
def _databases_of_its_own(django_db_blocker: Any) -> Iterator[None]:
    with django_db_blocker.unblock():
        yield


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "db").mkdir()
    first = wrapper(tmp_path / "db" / "dms.sqlite3")
    with first.cursor() as cursor:
        cursor.execute("CREATE TABLE counter (value INTEGER)")
        cursor.execute("INSERT INTO counter VALUES (0)")
    first.close()
    yield tmp_path


def database(home: Path) -> Path:
    return home / "db" / "dms.sqlite3"


def value(connection: DatabaseWrapper) -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT value FROM counter")
        return int(cursor.fetchone()[0])


def process(home: Path, *arguments: str) -> subprocess.Popen[str]:
    environment = os.environ | {"DMS_HOME": str(home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    environment.pop("DATABASE_URL", None)
    return subprocess.Popen(
        [sys.executable, "-m", "tests.integration.writer", *arguments],
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def add(connection: DatabaseWrapper, times: int) -> None:
    for _ in range(times):
        with Block(connection):
            seen = value(connection)
            with connection.cursor() as cursor:
                cursor.execute("UPDATE counter SET value = %s", [seen + 1])


def test_no_write_of_threads_and_processes_is_lost(home: Path) -> None:
    processes = [process(home, "count", "100") for _ in range(2)]

    def work() -> None:
        connection = wrapper(database(home))
        add(connection, 50)
        connection.close()

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [started.wait(timeout=120) for started in processes] == [0, 0]
    assert value(wrapper(database(home))) == 600
    assert (home / "db" / "dms.sqlite3.gate").exists()


def test_a_killed_writer_blocks_nobody(home: Path) -> None:
    holder = process(home, "hold")
    assert holder.stdout is not None
    assert holder.stdout.readline() == "held\n"
    holder.kill()
    holder.wait()
    connection = wrapper(database(home))
    add(connection, 1)
    assert value(connection) == 1


def test_gate_timeout_names_the_thread_that_holds_the_gate(home: Path) -> None:
    holder, waiter = wrapper(database(home)), wrapper(database(home), timeout_s=0.1)
    with Block(holder), waiter.cursor() as cursor, pytest.raises(OperationalError, match="other threads"):
        cursor.execute("UPDATE counter SET value = 9")
    add(waiter, 1)


def test_nested_and_failed_blocks_release_the_gate_once(home: Path) -> None:
    connection, other = wrapper(database(home)), wrapper(database(home), timeout_s=0.1)
    with pytest.raises(ZeroDivisionError), Block(connection):
        sid = connection.savepoint()
        with connection.cursor() as cursor:
            cursor.execute("UPDATE counter SET value = 5")
        connection.savepoint_rollback(str(sid))
        raise ZeroDivisionError
    with connection.cursor() as cursor, pytest.raises(OperationalError, match="no such table"):
        cursor.execute("INSERT INTO nowhere VALUES (1)")
    add(other, 1)
    assert value(connection) == 1


def test_closed_connection_releases_the_gate(home: Path) -> None:
    connection, other = wrapper(database(home)), wrapper(database(home), timeout_s=0.1)
    connection.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
    connection.close()
    add(other, 1)


def test_thread_that_ends_in_a_transaction_releases_the_gate(home: Path) -> None:
    def work() -> None:
        connection = wrapper(database(home))
        connection.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    gc.collect()  # the connection is part of a cycle, and ends with it
    add(wrapper(database(home), timeout_s=1.0), 1)


def test_rows_returned_by_a_write_are_read_while_the_gate_is_held(home: Path) -> None:
    connection, other = wrapper(database(home)), wrapper(database(home), timeout_s=0.1)
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO counter VALUES (7), (8), (9), (10) RETURNING value")
        add(other, 1)
        assert cursor.fetchone() == (7,)
        assert cursor.fetchmany(1) == [(8,)]
        assert next(iter(cursor)) == (9,)
        assert cursor.fetchall() == [(10,)]
        assert cursor.fetchone() is None


def test_each_database_file_has_its_own_gate(home: Path) -> None:
    first, second = wrapper(database(home)), wrapper(home / "db" / "nonces.sqlite3", timeout_s=0.1)
    with Block(first), second.cursor() as cursor:
        cursor.execute("CREATE TABLE nonce (key TEXT)")


def test_a_database_in_memory_has_no_gate() -> None:
    connection = wrapper(":memory:")
    with Block(connection), connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (x)")
    assert connection._gate is None


def test_forked_child_does_not_inherit_the_gate_lock(home: Path) -> None:
    gate = WriteGate(str(home / "x"))
    gate.acquire(1.0)
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        # The child sees the parent's lock from outside, and its end does not open it.
        gate.close_inherited()
        try:
            gate.acquire(0.05)
            os.write(write, b"got it")
        except GateTimeoutError:
            os.write(write, b"late")
        os._exit(0)
    os.waitpid(child, 0)
    assert os.read(read, 10) == b"late"
    again = WriteGate(str(home / "x"))
    with pytest.raises(GateTimeoutError):
        again.acquire(0.05)
    gate.release()
    again.acquire(1.0)
    again.release()


def test_threads_get_their_turn_in_the_order_they_asked() -> None:
    turnstile, order = FairLock(), list[int]()
    assert turnstile.acquire(1.0)
    threads = []
    for number in range(5):

        def work(number: int = number) -> None:
            assert turnstile.acquire(10.0)
            order.append(number)
            turnstile.release()

        threads.append(threading.Thread(target=work))
        threads[-1].start()
        while len(turnstile._waiting) <= number:
            pass
    turnstile.release()
    for thread in threads:
        thread.join()
    assert order == [0, 1, 2, 3, 4]


def taken(path: Path) -> bool:
    """Say whether somebody holds a lock file."""
    with path.open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


@pytest.mark.parametrize(("turn_s", "expected"), [(60.0, ["ours", "ours", "theirs"]), (0.0, ["theirs"])])
def test_processes_share_the_gate_by_time_and_not_by_write_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, turn_s: float, expected: list[str]
) -> None:
    monkeypatch.setattr("dmsweb.database.sqlite.gate.TURN_S", turn_s)
    # Two gates of one file are to each other as two processes are.
    ours, theirs, order = WriteGate(str(tmp_path / "x")), WriteGate(str(tmp_path / "x")), list[str]()
    ours.acquire(1.0)

    def write(gate: WriteGate, name: str) -> None:
        gate.acquire(30.0)
        order.append(name)
        gate.release()

    threads = [threading.Thread(target=write, args=(theirs, "theirs"))]
    threads[0].start()
    wait_for(lambda: taken(tmp_path / "x.turn"), what="the other process to queue")
    threads += [threading.Thread(target=write, args=(ours, "ours")) for _ in range(2)]
    for thread in threads[1:]:
        thread.start()
    wait_for(lambda: len(ours._threads._waiting) == 2, what="two threads of ours to queue")
    ours.release()
    for thread in threads:
        thread.join(timeout=60)
    assert order[: len(expected)] == expected
    assert sorted(order) == ["ours", "ours", "theirs"]
    assert not taken(tmp_path / "x.gate")


def test_turnstile_stays_usable_after_a_timeout() -> None:
    turnstile = FairLock()
    assert turnstile.acquire(1.0)
    assert not turnstile.acquire(0.01)
    turnstile.release()
    assert turnstile.acquire(0.01)


def test_turnstile_stays_usable_after_an_interrupted_wait() -> None:
    turnstile = FairLock()
    assert turnstile.acquire(1.0)

    def interrupt() -> None:
        wait_for(lambda: turnstile._waiting, what="the main thread to queue")
        os.kill(os.getpid(), signal.SIGUSR2)

    def stop(*_: object) -> None:
        raise InterruptedError

    before = signal.signal(signal.SIGUSR2, stop)
    thread = threading.Thread(target=interrupt)
    try:
        thread.start()
        with pytest.raises(InterruptedError):
            turnstile.acquire(30.0)
    finally:
        thread.join()
        signal.signal(signal.SIGUSR2, before)
    turnstile.release()
    assert turnstile.acquire(0.01)
