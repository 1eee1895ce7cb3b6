"""The followed log of a task on the real engine, also when its recording is empty or breaks off."""

import socket
from collections.abc import Iterator

import pytest
from docker import DockerClient

from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from deployments.secrets.rules.masking import NO_MASKS
from tests.integration.docker_rig import Rig, wait_for
from workers.docker import executor
from workers.docker.recording import RecordingWriter, start_recording

ON_SIGNAL = "trap 'echo second; exit' TERM; echo old; echo first; while :; do sleep 0.05; done"


@pytest.fixture
def writers(monkeypatch: pytest.MonkeyPatch) -> list[RecordingWriter]:
    """The writers of the tasks that the test starts."""
    found: list[RecordingWriter] = []
    monkeypatch.setattr(executor, "start_recording", lambda *given: found.append(start_recording(*given)))
    return found


def text(batches: Iterator[list[LogPiece]]) -> bytes:
    return b"".join(payload for batch in batches for _, _, payload in batch)


@pytest.mark.parametrize("before", [False], ids=["under the reader"])
def test_followed_log_continues_when_its_recording_is_cut_off(
    rig: Rig, writers: list[RecordingWriter], before: bool
) -> None:
    name = rig.start("sh", "-c", ON_SIGNAL)
    wait_for(lambda: rig.text(name) == "old\nfirst\n", "the first lines")

    def break_off() -> None:
        writers[0].connection.shutdown(socket.SHUT_RDWR)
        wait_for(lambda: not writers[0].recording.is_growing, "the end of the recording")

    if before:
        break_off()
    batches = rig.docker.read_log_pieces(name, LogQuery(follow=True, tail=1))
    assert text(iter([next(batches)])) == b"first\n"
    if not before:
        break_off()
    rig.docker.stop(name, 20)
    assert text(batches) == b"second\n"


def test_bar_goes_on_after_its_recording_is_cut_off_and_the_final_log_is_exact(
    rig: Rig, docker_client: DockerClient, writers: list[RecordingWriter]
) -> None:
    script = (
        "trap 'echo missed' USR1; trap 'printf \"\\rbar\"' USR2; trap 'echo; exit' TERM; "
        "echo first; while :; do sleep 0.05; done"
    )
    name = rig.start("sh", "-c", script)
    wait_for(lambda: rig.text(name) == "first\n", "the first line")
    writers[0].connection.shutdown(socket.SHUT_RDWR)
    wait_for(lambda: not writers[0].recording.is_growing, "the end of the recording")
    (container,) = docker_client.containers.list(filters={"name": rig.docker._get_container_name(name)})
    container.kill("SIGUSR1")
    wait_for(lambda: rig.text(name) == "first\nmissed\n", "the line in the engine's log")

    rig.docker.keep_log_live(name, NO_MASKS)
    container.kill("SIGUSR2")
    wait_for(lambda: rig.text(name) == "first\nmissed\n\rbar", "the bar, which the engine holds back")

    rig.docker.stop(name, 20)
    assert rig.text(name) == "first\nmissed\n\rbar\n"
