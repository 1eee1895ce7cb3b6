"""A process that can open no more files for a moment goes on; one that may open few has fewer connections."""

import functools
import resource
import socket
from dataclasses import replace

import pytest

pytest.importorskip("libp2p")

import trio

from capabilities.config.numbers import NUMBERS
from workers.p2p.control import HostControlClient

answering = pytest.importorskip("workers.p2p.loop.main")
files = pytest.importorskip("workers.p2p.loop.limits")


@pytest.fixture
def limits():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield before
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def test_control_requests_are_answered_again_once_file_descriptors_are_free(tmp_path, limits, caplog):
    async def asked(head, body):
        return {"heard": head["ask"]}, body

    async def within():
        async with trio.open_nursery() as nursery:
            await nursery.start(answering.serve_control_socket, tmp_path / "s", asked)
            with socket.socket(socket.AF_UNIX) as waits:
                # So few that a file of an earlier test that is closed meanwhile makes no room.
                resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
                waits.connect(str(tmp_path / "s"))
                with trio.fail_after(10):
                    while "accept" not in caplog.text:
                        await trio.sleep(0.01)
                resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            ask = functools.partial(
                HostControlClient(tmp_path / "s").ask, {"ask": "x"}, b"more", timeout_s=10.0
            )
            assert await trio.to_thread.run_sync(ask) == ({"heard": "x"}, b"more")
            nursery.cancel_scope.cancel()

    trio.run(within)


def test_file_limit_is_raised_to_the_maximum_and_connections_stay_below_it(monkeypatch, limits):
    few = replace(NUMBERS, p2p_connections_max=400, p2p_connections_opening_max=100, p2p_files_beside=100)
    monkeypatch.setattr(files, "NUMBERS", few)
    resource.setrlimit(resource.RLIMIT_NOFILE, (500, limits[1]))
    assert files.raise_connection_limit() == 400
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 600
    monkeypatch.setattr(resource, "getrlimit", lambda which: (256, 512))
    monkeypatch.setattr(resource, "setrlimit", lambda which, limit: None)
    assert files.raise_connection_limit() == 256


def test_control_response_may_have_the_scores_of_a_large_network(tmp_path):
    scores = {f"peer{number}": "e" * 150 for number in range(20_000)}

    async def respond(head, body):
        return {"scores": scores}, body

    async def ask_for_scores():
        async with trio.open_nursery() as nursery:
            await nursery.start(answering.serve_control_socket, tmp_path / "s", respond)
            ask = functools.partial(HostControlClient(tmp_path / "s").ask, {"ask": "scores"}, timeout_s=20.0)
            head, _ = await trio.to_thread.run_sync(ask)
            nursery.cancel_scope.cancel()
        return head

    assert trio.run(ask_for_scores) == {"scores": scores}
