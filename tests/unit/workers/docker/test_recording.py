"""When the recording of a task's output counts as complete, and the times of what it has missed."""

import socket
import struct
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import SECOND_NS, LogPiece, format_log_timestamp
from deployments.secrets.rules.masking import NO_MASKS
from workers.docker import logs
from workers.docker import recording as recorded
from workers.docker.engine import Engine
from workers.docker.recording import ENGINE_LINE_BYTES, Recording, RecordingWriter, read_recording


@pytest.mark.parametrize(("sent", "whole"), [(b"", False), (struct.pack(">BxxxL", 1, 3) + b"out", True)])
def test_empty_recording_does_not_count_as_complete(tmp_path: Path, sent: bytes, whole: bool) -> None:
    engine, connection = socket.socketpair()
    writer = RecordingWriter(tmp_path / "recorded", connection, b"", lambda: True)
    with engine:
        engine.sendall(sent)
    while writer.read():
        continue
    writer.close()
    assert (writer.recording.is_complete, writer.recording.is_growing) == (whole, False)


def record_pieces(folder: Path, pieces: list[LogPiece], *, has_ended: bool) -> Recording:
    writer = RecordingWriter(folder, socket.socket(), b"", lambda: has_ended)
    writer.write_pieces(pieces)
    writer.close()
    return writer.recording


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize("ending", [b"", b"\n"], ids=["stopped", "finished"])
def test_last_state_of_a_bar_keeps_its_time_after_a_restart_of_the_site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ending: bytes, follow: bool
) -> None:
    states = [b"\r 23%%|##        | %d/5000 [00:01<00:05, 5.00it/s]" % step for step in range(1, 1001)]
    states[-1] += ending
    drawn = [(second * SECOND_NS, 2, state) for second, state in enumerate(states, 1)]
    recording = record_pieces(tmp_path / "recorded", drawn[:400], has_ended=False)
    record_pieces(recording.continuation.folder, drawn[:400] + drawn[600:], has_ended=True)
    line = b"".join(states)
    batches = [
        [(SECOND_NS, 2, line[at : at + ENGINE_LINE_BYTES])] for at in range(0, len(line), ENGINE_LINE_BYTES)
    ]
    monkeypatch.setattr(logs, "read_engine_log", lambda *arguments: iter(batches))

    reading = read_recording(
        Mock(spec=Engine),
        "job",
        recording,
        LogQuery(follow=follow),
        is_running=lambda: False,
        stopped=lambda: False,
    )
    pieces = [piece for batch in reading for piece in batch]
    assert b"".join(payload for _, _, payload in pieces) == line
    assert pieces[-1] == drawn[-1]


@pytest.mark.parametrize(
    ("before", "during", "frames", "after"),
    [
        (b"1\n", b"2\n", [b"2\n", b"3\n"], b"3\n"),
        (b"1\n", b"2\n3\n4\n", [b"3\n", b"4", b"\n5\n"], b"5\n"),
        (b"1\n", b"loading done\n", [b"done\n2\n"], b"2\n"),
        (b"1\n", b"2\n", [b"3\n", b"2\n"], b"3\n2\n"),
        (b"same\n", b"same\n", [b"same\n", b"same\n"], b"same\n"),
        (b"same\n", b"", [b"same\n"], b"same\n"),
        (b"1\n", b"2\n3\n", [b"2\n"], b"2\n"),
    ],
    ids=["one line", "split frames", "half a line", "no overlap", "equal lines", "quiet", "held to the end"],
)
def test_line_written_while_a_continuation_attaches_is_recorded_once(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    before: bytes,
    during: bytes,
    frames: list[bytes],
    after: bytes,
) -> None:
    entries, writers = [], []

    def write_engine_log(text: bytes, at_ns: int) -> None:
        entries.extend((1, format_log_timestamp(at_ns) + line) for line in text.splitlines(keepends=True))

    def attach(*arguments: object) -> tuple[socket.socket, bytes]:
        write_engine_log(during, time.time_ns())
        return socket.socket(), b""

    recording = record_pieces(tmp_path / "recorded", [(SECOND_NS, 1, b"0\n")], has_ended=False)
    write_engine_log(b"0\n", SECOND_NS)
    write_engine_log(before, time.time_ns() - 10_000)
    engine = MagicMock(spec=Engine)
    engine.client().inspect_container.return_value = {"State": {"Running": False}}
    monkeypatch.setattr(logs, "_stream_entries", lambda *arguments: iter([entries]))
    monkeypatch.setattr(recorded, "open_hijacked_stream", attach)
    monkeypatch.setattr(recorded.RECORDER, "add", writers.append)

    recorded.continue_recording(engine, "job", recording, NO_MASKS, lambda: True)
    (writer,) = writers
    for frame in frames:
        writer.write_frames(struct.pack(">BxxxL", 1, len(frame)) + frame)
    writer.close()

    assert read_text(recording.continuation) == b"0\n" + before + during + after


def read_text(recording: Recording) -> bytes:
    reading = read_recording(
        Mock(spec=Engine), "job", recording, LogQuery(), is_running=lambda: False, stopped=lambda: False
    )
    return b"".join(payload for batch in reading for _, _, payload in batch)


@pytest.mark.parametrize("first_kept", [0, 50])
def test_output_after_a_restart_is_whole_when_the_engine_has_deleted_its_beginning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_kept: int
) -> None:
    monkeypatch.setattr(recorded, "NUMBERS", replace(NUMBERS, log_max_bytes=100))
    lines = [(second * SECOND_NS, 1, b"line %d\n" % second) for second in range(1, 100)]
    recording = record_pieces(tmp_path / "recorded", lines[:60], has_ended=False)
    monkeypatch.setattr(logs, "read_engine_log", lambda *arguments: iter([lines[first_kept:]]))
    assert read_text(recording) == b"".join(line for _, _, line in lines)


def test_long_continuation_keeps_what_the_engine_has_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recorded, "NUMBERS", replace(NUMBERS, log_max_bytes=100))
    lines = [(second * SECOND_NS, 1, b"line %d\n" % second) for second in range(1, 100)]
    recording = record_pieces(tmp_path / "recorded", lines[:10], has_ended=False)
    record_pieces(recording.continuation.folder, lines, has_ended=True)
    monkeypatch.setattr(logs, "read_engine_log", lambda *arguments: iter([lines[90:]]))
    assert read_text(recording) == b"".join(line for _, _, line in lines)
