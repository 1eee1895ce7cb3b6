"""Logs of real containers: separated, followed to the last line, and given up when nobody reads."""

import hashlib
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

import pytest

from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import iter_raw_log_text
from dmsweb.launch.doctor.containers import resolve_engine_socket
from tests.integration.docker_registry import run_relay
from tests.integration.docker_rig import Rig, wait_for
from tests.support.engine import skip_on_podman
from tests.support.services import find_free_port
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.executors.base import Cause, ExecutionState, ExecutorError

SOCKET = Path(resolve_engine_socket())


@pytest.mark.engines
def test_tail_counts_a_line_that_was_written_in_pieces_once(rig: Rig) -> None:
    execution_id = rig.start("sh", "-c", "echo first; printf 'epoch 1: '; sleep 0.5; echo done")
    rig.ended(execution_id)
    assert b"".join(rig.docker.read_logs(execution_id, stream="stdout", tail=1)) == b"epoch 1: done\n"


@pytest.mark.ci
def test_stdout_and_stderr_are_separate_and_tail_returns_the_last_lines(rig: Rig) -> None:
    execution_id = rig.start("sh", "-c", "for i in 1 2 3; do echo out $i; echo err $i >&2; done")
    rig.ended(execution_id)
    assert rig.text(execution_id, "stdout") == "out 1\nout 2\nout 3\n"
    assert rig.text(execution_id, "stderr") == "err 1\nerr 2\nerr 3\n"
    assert sorted(rig.text(execution_id, "both").split("\n"))[1:] == sorted(
        [f"{stream} {i}" for stream in ("out", "err") for i in (1, 2, 3)]
    )
    tail = b"".join(rig.docker.read_logs(execution_id, stream="stdout", tail=1))
    assert tail == b"out 3\n"
    tail = b"".join(rig.docker.read_logs(execution_id, stream="stdout", tail=2, follow=True))
    assert tail == b"out 2\nout 3\n"
    assert list(rig.docker.read_logs(execution_id, stream="stderr", tail=0)) == []
    assert len(b"".join(rig.docker.read_logs(execution_id, stream="stderr", tail=99)).splitlines()) == 3
    with pytest.raises(ExecutorError, match="stdout, stderr, both"):
        list(rig.docker.read_logs(execution_id, stream="all"))
    with pytest.raises(ExecutorError) as refusal:
        list(rig.docker.read_logs("no-such-execution", stream="both"))
    assert refusal.value.cause is Cause.GONE


@pytest.mark.engines
@pytest.mark.ci
@pytest.mark.parametrize(
    "kind",
    ["task", pytest.param("service", marks=skip_on_podman("drops followed lines when a container ends"))],
)
def test_follow_gets_every_byte_up_to_the_last_line(rig: Rig, kind: str) -> None:
    # Many lines, one longer than the engine's buffer, bytes that are no text, the end right after the last one.
    script = "seq 20000; head -c 100000 /dev/zero | tr '\\0' x; printf '\\377\\0last'"
    execution_id = rig.start("sh", "-c", f"sleep 0.3; {script}", type=kind)
    followed = b"".join(rig.docker.read_logs(execution_id, stream="stdout", follow=True))
    expected = b"".join(b"%d\n" % number for number in range(1, 20001)) + b"x" * 100_000 + b"\xff\0last"
    assert hashlib.sha256(followed).digest() == hashlib.sha256(expected).digest()
    assert b"".join(rig.docker.read_logs(execution_id, stream="stdout")) == expected
    assert rig.docker.inspect(execution_id).state is ExecutionState.EXITED


def test_follow_ends_when_the_reader_stops(rig: Rig) -> None:
    execution_id = rig.start("sh", "-c", "echo first; sleep 600")
    threads = threading.active_count()
    given_up = threading.Event()
    chunks = rig.docker.read_logs(execution_id, stream="both", follow=True, stopped=given_up.is_set)
    assert next(chunks) == b"first\n"
    threading.Timer(0.1, given_up.set).start()
    assert list(chunks) == []
    abandoned: Iterator[bytes] = rig.docker.read_logs(execution_id, stream="both", follow=True)
    assert next(abandoned) == b"first\n"
    abandoned.close()  # type: ignore[attr-defined]
    wait_for(lambda: threading.active_count() <= threads, "no thread left behind")
    assert rig.running(execution_id)


def test_availability_and_event_watch_recover_after_an_engine_outage(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Engine, "check_availability", uncached(Engine.check_availability))
    seen: list[str] = []
    stop = threading.Event()
    with run_relay(SOCKET, port=find_free_port()) as first:
        engine = Engine({"DOCKER_HOST": f"tcp://{first.host}"})
        far = DockerExecutor(rig.node, rig.home, engine=engine)
        assert far.check_availability().available and far.check_availability().version == engine.traits.title
        watcher = threading.Thread(target=far.watch, args=(rig.node, seen.append, stop))
        watcher.start()
        before = rig.start("true")
        wait_for(lambda: before in seen, "an end over the first connection")
        port = first.port
    try:
        lost = far.check_availability()
        assert not lost.available and lost.hint
        with pytest.raises(ExecutorError) as refusal:
            far.inspect(before)
        assert (refusal.value.cause, refusal.value.transient) == (Cause.ENGINE_UNREACHABLE, True)
        meanwhile = rig.start("true")
        rig.ended(meanwhile)
        with run_relay(SOCKET, port=port):
            wait_for(lambda: meanwhile in seen, "the end that nobody saw")
            assert far.check_availability().available
            assert far.inspect(before).cause is Cause.COMPLETED
            stop.set()
            watcher.join(10)
    finally:
        stop.set()
        watcher.join(10)
    assert not watcher.is_alive()
    assert (set(seen), seen.count(meanwhile)) == ({before, meanwhile}, 1)


def uncached(availability):
    def fresh(self: Engine):
        self._cached_availability = None
        return availability(self)

    return fresh


def test_logs_have_timestamps_and_filter_by_since_and_until(rig: Rig) -> None:
    execution_id = rig.start("sh", "-c", "echo one; sleep 0.6; echo two >&2; sleep 0.6; echo three")
    rig.ended(execution_id)
    pieces = [piece for batch in rig.docker.read_log_pieces(execution_id, LogQuery()) for piece in batch]
    assert [(stream, text) for _, stream, text in pieces] == [(1, b"one\n"), (2, b"two\n"), (1, b"three\n")]
    times = [at_ns for at_ns, _, _ in pieces]
    assert times == sorted(times)
    # A busy engine notes a line late, and the next one soon after it.
    before, after = (datetime.fromtimestamp(sum(pair) / 2e9, UTC) for pair in pairwise(times))
    later = LogQuery(since=after)
    assert b"".join(iter_raw_log_text(rig.docker.read_log_pieces(execution_id, later))) == b"three\n"
    earlier = LogQuery(until=before)
    assert b"".join(iter_raw_log_text(rig.docker.read_log_pieces(execution_id, earlier))) == b"one\n"
