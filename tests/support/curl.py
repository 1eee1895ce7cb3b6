"""curl as a client that offers to upgrade its connection, in each way in which it can send a body."""

import subprocess
from collections.abc import Sequence

import pytest

H2C = ("--http2",)  # on http://, this sends `Upgrade: h2c`, as Java's HttpClient does
CHUNKED = ("-H", "Transfer-Encoding: chunked")
EXPECT = ("-H", "Expect: 100-continue", "--expect100-timeout", "60")
OFFERS = {
    "h2c": H2C,
    "chunked": (*H2C, *CHUNKED),
    "expect": (*H2C, *EXPECT),
    "expect-chunked": (*H2C, *EXPECT, *CHUNKED),
    "tls": ("-H", "Connection: Upgrade", "-H", "Upgrade: TLS/1.2"),
    "several": ("-H", "Connection: keep-alive, Upgrade", "-H", "Upgrade: h2c, SPDY/3.1"),
}
each_offer = pytest.mark.parametrize("offer", OFFERS.values(), ids=OFFERS)


def post_with_curl(url: str, bodies: Sequence[str], *options: str) -> list[str]:
    """Post the bodies over one connection, and return the answers, which must be single lines."""
    command = ["curl"]
    for body in bodies:
        command += ["-sS", "-m", "30", "--noproxy", "*", "-w", r"\n%{num_connects}\n", *options]
        command += ["--data-raw", body, url, "--next"]
    lines = subprocess.run(command[:-1], capture_output=True, text=True, check=True).stdout.splitlines()
    assert lines[1::2] == ["1", *["0"] * (len(bodies) - 1)], lines
    return lines[::2]
