"""A Redis as another administrator would run it: on a TCP port of the loopback, with a password."""

import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import redis

from tests.support.require import require
from tests.support.services import find_free_port, wait_for


@contextmanager
def run_guarded_redis(folder: Path) -> Iterator[str]:
    """Yield its URL, which has the password and no database."""
    port, password = find_free_port(), secrets.token_hex(12)
    url = f"redis://:{password}@127.0.0.1:{port}"
    command = [require("redis"), "--port", str(port), "--bind", "127.0.0.1", "--requirepass", password]
    with subprocess.Popen([*command, "--save", "", "--dir", folder], stdout=subprocess.DEVNULL) as process:
        try:
            wait_for(lambda: _is_responding(url), what="Redis")
            yield url
        finally:
            process.terminate()


def _is_responding(url: str) -> bool:
    with suppress(redis.ConnectionError), redis.Redis.from_url(url) as client:
        return bool(client.ping())
    return False
