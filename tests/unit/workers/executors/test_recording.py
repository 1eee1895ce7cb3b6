"""The recording of a task's output counts as complete only if it has some."""

from __future__ import annotations

import socket
import struct
from pathlib import Path

import pytest

from workers.executors.docker.recording import RecordingWriter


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
