"""Whatever bytes a service answers with, a check ends with a verdict. A socket pair stands in for the connection."""

import contextlib
import socket
import subprocess
import sys
import time
import weakref
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from deployments.ensemble.model import ExpectedResponse, HealthcheckSpec
from tests.support.examples import count_examples
from tests.support.require import ROOT, require
from workers.runner.health import checks as module
from workers.runner.health.checks import HealthCheckTarget, run_health_check
from workers.runner.health.connection import ForeignAddressError, require_local_bridge

PIECES = st.sampled_from(
    [
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 500 No\r\n",
        b"HTTP/9.9 200\r\n",
        b"HTTP/1.1 abc\r\n",
        b"Content-Length: 5\r\n",
        b"Content-Length: -5\r\n",
        b"Content-Length: many\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Location: http://elsewhere/\r\n",
        b"\r\n",
        b"5\r\nhello\r\n",
        b"zz\r\n",
        b"0\r\n\r\n",
        b"hello",
        b"\x00\xff\xfe",
        b"x" * 70_000,
        b"X: y\r\n" * 150,
    ]
)


def said(answer: bytes) -> socket.socket:
    """Return a connection whose other side has said all that it will say."""
    near, far = socket.socketpair()
    far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
    far.settimeout(0)
    with contextlib.suppress(BlockingIOError):
        far.sendall(answer)
    far.shutdown(socket.SHUT_WR)
    weakref.finalize(near, far.close)
    return near


@settings(
    max_examples=count_examples(150),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(
    st.lists(st.one_of(PIECES, st.binary(max_size=20)), max_size=8).map(b"".join),
    st.sampled_from(["http", "tcp"]),
    st.sampled_from(["", "hello"]),
)
def test_any_response_yields_a_check_result(
    monkeypatch: pytest.MonkeyPatch, answer: bytes, kind: str, value: str
) -> None:
    monkeypatch.setattr(module, "connect_to_execution", lambda *_: said(answer))
    spec = HealthcheckSpec(kind, endpoint="/", port=80, response=ExpectedResponse(value=value))
    executor: Any = None
    began = time.monotonic()
    found = run_health_check(HealthCheckTarget("e", "a", "a", spec), executor, "10.0.0.2", timeout_s=20)
    assert found.good in (True, False)
    assert found.text.isprintable() and len(found.text) < 400
    assert time.monotonic() - began < 20
    if kind == "tcp":
        assert found.good is (value.encode() in answer[:65_536])
    elif found.good:
        assert b"200" in answer


@pytest.mark.parametrize(
    "address", ["", "127.0.0.1", "::1", "0.0.0.0", "169.254.169.254", "224.0.0.1", "web", "10.1"]
)
def test_addresses_outside_allocation_bridges_are_rejected(address: str) -> None:
    with pytest.raises(ForeignAddressError):
        require_local_bridge(address)


LOOK = (
    "from workers.runner.health.connection import require_local_bridge, is_bridge; "
    "print(require_local_bridge('10.9.9.5'), is_bridge('lo'))"
)


def test_bridge_is_detected_when_sysfs_shows_another_namespace() -> None:
    require("root")
    steps = (
        "ip link add br9 type bridge",
        "ip addr add 10.9.9.1/24 dev br9",
        "ip link set br9 up",
        f'exec {sys.executable} -c "{LOOK}"',
    )
    # Without `ip netns exec`, which mounts another /sys: the links there stay those of the machine.
    seen = subprocess.run(
        ["unshare", "--net", "sh", "-ec", "; ".join(steps)],
        capture_output=True,
        text=True,
        cwd=ROOT,
        check=False,
    )
    assert (seen.stdout.split(), seen.returncode) == (["br9", "False"], 0), seen.stderr
