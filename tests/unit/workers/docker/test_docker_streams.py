"""Log frames, pull events, addresses, discovery: without an engine."""

import os
import socket
import threading
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from workers.docker.causes import ExitCauseStore
from workers.docker.engine import Engine, find_socket_problem, list_engine_addresses
from workers.docker.streams import iter_frames, read_batches_in_thread
from workers.executors.base import Cause, ExecutorError
from workers.images.rules import PullProgress, build_pull_error
from workers.networks.names.subnets import find_free_subnet


def framed(stream: int, payload: bytes) -> bytes:
    return bytes([stream, 0, 0, 0]) + len(payload).to_bytes(4, "big") + payload


@given(st.lists(st.tuples(st.sampled_from([1, 2]), st.binary(min_size=1, max_size=40))), st.data())
def test_log_frames_decode_however_the_stream_is_split(
    parts: list[tuple[int, bytes]], data: st.DataObject
) -> None:
    body = b"".join(framed(stream, payload) for stream, payload in parts)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(body)), max_size=8)))
    chunks = [body[a:b] for a, b in zip([0, *cuts], [*cuts, len(body)], strict=True)]
    assert list(iter_frames(chunks)) == parts


def test_partial_last_frame_of_a_broken_stream_is_kept() -> None:
    body = framed(1, b"whole") + framed(2, b"cut off here")[:-4]
    assert list(iter_frames([body])) == [(1, b"whole"), (2, b"cut off ")]


def test_queued_items_are_batched_and_delivered_before_the_error() -> None:
    many = threading.Event()

    def items() -> Iterator[int]:
        for number in range(1_000):
            if number == 400:
                many.set()
            yield number
        raise OSError("broken")

    reading = read_batches_in_thread(items(), lambda: False, lambda: None)
    found = [next(reading)]
    assert many.wait(30)
    with pytest.raises(OSError, match="broken"):
        found += reading  # keeps what came before the fault
    flat = [number for arrived in found for number in arrived]
    assert flat == list(range(1_000)) and len(found) < len(flat)


def event(layer: str, status: str, current: int = 0, total: int = 0) -> dict[str, Any]:
    return {"id": layer, "status": status, "progressDetail": {"current": current, "total": total}}


def test_pull_progress_rises_across_layers() -> None:
    seen = PullProgress()
    told = [
        seen.feed(event(*parts))
        for parts in (
            ("latest", "Pulling from app"),
            ("a", "Pulling fs layer"),
            ("b", "Pulling fs layer"),
            ("a", "Downloading", 50, 100),
            ("a", "Downloading", 100, 100),
            ("a", "Download complete"),
            ("a", "Extracting", 50, 100),
            ("a", "Pull complete"),
            ("b", "Already exists"),
        )
    ]
    assert told == [None, None, None, 20, 40, None, 45, 50, 100]


def test_pull_text_changes_within_one_percent() -> None:
    seen = PullProgress()
    seen.feed(event("a", "Pulling fs layer"))
    texts = []
    for status, mib, total in (
        ("Downloading", 1, 4 << 30),
        ("Downloading", 2, 4 << 30),
        ("Extracting", 3, 4 << 30),
    ):
        seen.feed(event("a", status, mib << 20, total))
        texts.append(seen.describe())
    assert texts == [
        "image 0 %, 1.0 MiB downloaded",
        "image 0 %, 2.0 MiB downloaded",
        "image 80 %, 2.0 MiB downloaded, unpacking 3.0 MiB",
    ]


def test_retrying_flag_clears_when_the_layer_download_resumes() -> None:
    seen = PullProgress()
    for status, retrying in (
        ("Pulling fs layer", False),
        ("Retrying in 5 seconds", True),
        ("Waiting", True),
        ("Downloading", False),
        ("Retrying in 1 second", True),
        ("Download complete", False),
    ):
        seen.feed(event("a", status))
        assert seen.retrying is retrying


@given(
    st.lists(
        st.builds(
            event,
            st.sampled_from("abc"),
            st.sampled_from(["Pulling fs layer", "Downloading", "Extracting", "Pull complete", "Waiting"]),
            st.integers(0, 100),
            st.integers(0, 100),
        )
    )
)
def test_progress_never_falls_nor_leaves_its_range(events: list[dict[str, Any]]) -> None:
    seen = PullProgress()
    told = [percent for entry in events if (percent := seen.feed(entry)) is not None]
    assert told == sorted(set(told)) and all(0 < percent <= 100 for percent in told)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("manifest for x:9 not found: manifest unknown: manifest unknown", Cause.IMAGE_MISSING),
        ("no matching manifest for linux/arm64 in the manifest list entries", Cause.IMAGE_MISSING),
        (
            "pull access denied for x, repository does not exist or may require login",
            Cause.IMAGE_UNAUTHORIZED,
        ),
        ('Head "http://r/v2/x/manifests/1": no basic auth credentials', Cause.IMAGE_UNAUTHORIZED),
        ("unauthorized: authentication required", Cause.IMAGE_UNAUTHORIZED),
        ("dial tcp 127.0.0.1:5000: connect: connection refused", Cause.REGISTRY_UNREACHABLE),
        ("dial tcp: lookup registry.test: no such host", Cause.REGISTRY_UNREACHABLE),
        ("net/http: TLS handshake timeout", Cause.REGISTRY_UNREACHABLE),
        ("unexpected EOF", Cause.REGISTRY_UNREACHABLE),
        ("toomanyrequests: You have reached your pull rate limit", Cause.REGISTRY_UNREACHABLE),
        ("write /var/lib/docker/tmp: no space left on device", Cause.START_FAILED),
    ],
)
def test_pull_errors_are_classified_by_cause(text: str, cause: Cause) -> None:
    error = build_pull_error("x:9", text)
    assert error.cause is cause and text in error.detail
    assert error.transient is (cause is Cause.REGISTRY_UNREACHABLE)


@pytest.mark.parametrize(("text", "status"), [("toomanyrequests: pull rate limit", 500), ("slow down", 429)])
def test_rate_limit_suggests_a_login(text: str, status: int) -> None:
    detail = build_pull_error("x:9", text, status=status).detail
    assert "registry login" in detail and "cannot be reached" not in detail


MISLEADING = "127.0.0.1:54012/lab/unauthorized-tool:not-found"


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (
            'Get "http://127.0.0.1:54012/v2/": dial tcp 127.0.0.1:54012: connect: connection refused',
            Cause.REGISTRY_UNREACHABLE,
        ),
        (f"manifest for {MISLEADING} not found: manifest unknown: manifest unknown", Cause.IMAGE_MISSING),
        (
            'Head "http://127.0.0.1:54012/v2/lab/unauthorized-tool/manifests/not-found": no basic auth credentials',
            Cause.IMAGE_UNAUTHORIZED,
        ),
        ("denied", Cause.IMAGE_UNAUTHORIZED),
        ("received unexpected HTTP status: 503 Service Unavailable", Cause.REGISTRY_UNREACHABLE),
        (
            f'failed to resolve reference "{MISLEADING}": failed to do request: Head "http://h/denied": EOF',
            Cause.REGISTRY_UNREACHABLE,
        ),
        (
            f"writing layer of {MISLEADING}: write /opt/denied: no space left on device",
            Cause.START_FAILED,
        ),
        (f"initializing source docker://{MISLEADING}: something new", Cause.START_FAILED),
    ],
)
def test_words_in_an_image_name_do_not_affect_the_error_cause(text: str, cause: Cause) -> None:
    assert build_pull_error(MISLEADING, text).cause is cause


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (401, Cause.IMAGE_UNAUTHORIZED),
        (404, Cause.IMAGE_MISSING),
        (429, Cause.REGISTRY_UNREACHABLE),
        (500, Cause.START_FAILED),
    ],
)
def test_unknown_pull_error_is_classified_by_http_status(status: int, cause: Cause) -> None:
    assert build_pull_error("x:9", "wovon man nicht sprechen kann", status=status).cause is cause


def test_image_named_like_an_error_is_classified_correctly() -> None:
    denied = (
        "pull access denied for denied, repository does not exist or may require 'docker login': denied: "
    )
    assert build_pull_error("denied", f"{denied}requested access to the resource is denied").cause is (
        Cause.IMAGE_UNAUTHORIZED
    )
    assert build_pull_error("denied:eof", "manifest for denied:eof not found: manifest unknown").cause is (
        Cause.IMAGE_MISSING
    )


def test_a_free_subnet_overlaps_nothing() -> None:
    pool = IPv4Network("10.9.0.0/22")
    taken = [IPv4Network("10.9.0.0/24"), IPv4Network("10.9.2.128/25"), IPv4Network("172.17.0.0/16")]
    assert find_free_subnet(pool, 24, taken) == IPv4Network("10.9.1.0/24")
    assert find_free_subnet(pool, 24, [*taken, IPv4Network("10.9.1.0/24")]) == IPv4Network("10.9.3.0/24")
    assert find_free_subnet(pool, 24, taken, begin=259) == IPv4Network("10.9.3.0/24")
    assert find_free_subnet(pool, 24, taken, begin=256) == IPv4Network("10.9.1.0/24")
    assert find_free_subnet(pool, 24, [IPv4Network("10.0.0.0/8")]) is None


def test_engine_addresses_are_searched_in_the_expected_order() -> None:
    assert list_engine_addresses({"DOCKER_HOST": "tcp://far:2376"}, 7) == ["tcp://far:2376"]
    found = list_engine_addresses({}, 7)
    assert found[0] == "unix:///var/run/docker.sock"
    assert "unix:///run/podman/podman.sock" in found
    assert "unix:///run/user/7/podman/podman.sock" in found
    assert "unix:///my/run/podman/podman.sock" in list_engine_addresses({"XDG_RUNTIME_DIR": "/my/run"}, 7)


def test_unavailable_engine_reports_the_reason(tmp_path: Path) -> None:
    missing = Engine({"DOCKER_HOST": f"unix://{tmp_path}/none.sock"}).check_availability()
    assert not missing.available and "no engine socket" in missing.detail and missing.hint
    (tmp_path / "file").touch()
    found = find_socket_problem(f"unix://{tmp_path}/file")
    assert found is not None and "not a socket" in found.detail
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(tmp_path / "dead.sock"))
    dead_engine = Engine({"DOCKER_HOST": f"unix://{tmp_path}/dead.sock"})
    found = dead_engine.check_availability()
    assert not found.available and found.detail.endswith("does not answer: connection refused")
    assert "systemctl" in found.hint
    with pytest.raises(ExecutorError) as refusal:
        dead_engine.client()
    assert (refusal.value.cause, refusal.value.transient) == (Cause.ENGINE_UNREACHABLE, True)
    nonsense = Engine({"DOCKER_HOST": "nonsense://x"}).check_availability()
    assert not nonsense.available and "DOCKER_HOST" in nonsense.hint


def test_permission_error_suggests_the_docker_group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(tmp_path / "s"))
        monkeypatch.setattr(os, "access", lambda path, mode: False)  # root may do everything
        found = find_socket_problem(f"unix://{tmp_path}/s")
    assert found is not None and "usermod -aG docker" in found.hint


def test_first_recorded_exit_cause_is_kept(tmp_path: Path) -> None:
    causes = ExitCauseStore(tmp_path / "causes")
    assert causes.recall("e") is None
    assert causes.remember("e", Cause.STOPPED, "asked") and not causes.remember("e", Cause.KILLED, "later")
    assert ExitCauseStore(tmp_path / "causes").recall("e") == (Cause.STOPPED, "asked")
    causes.forget("e")
    causes.forget("e")
    assert causes.recall("e") is None
