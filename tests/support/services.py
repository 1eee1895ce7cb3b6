"""Real services for tests, private to one test process: Redis on a unix socket, a PostgreSQL cluster."""

import os
import pwd
import random
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

import psycopg
from psycopg import sql

from tests.support.require import require
lazy from dmsweb.setup.certificate import ensure_certificate_in

PATIENCE_S = 30.0


def wait_for[T](
    condition: Callable[[], T], *, timeout_s: float = PATIENCE_S, what: str = "", every_s: float = 0.05
) -> T:
    """Return the first true answer of `condition`; AssertionError naming `what` after `timeout_s`.

    Between two looks it rests for nine times as long as one takes, though no longer than a second: what is waited for
    needs the processor, too.
    """
    until = time.monotonic() + timeout_s
    while True:
        began = time.monotonic()
        answer = condition()
        if answer:
            return answer
        now = time.monotonic()
        if now > until:
            raise AssertionError(f"waited {timeout_s:g} s for {what or condition}")
        time.sleep(max(every_s, min(9 * (now - began), 1.0)))


def find_free_port(kind: int = socket.SOCK_STREAM) -> int:
    """Return a port that is free on the host now.

    It is below those that the system gives to connections: somebody's would have it by the time it is used.
    """
    for port in random.sample(range(20_000, 32_768), 100):
        with socket.socket(socket.AF_INET, kind) as probe, suppress(OSError):
            probe.bind(("0.0.0.0", port))
            return port
    raise AssertionError("a hundred ports are taken")


@contextmanager
def run_redis(folder: Path) -> Iterator[str]:
    """Run a Redis on `folder`/redis.sock and give its URL (unix://...)."""
    program = require("redis")
    path = folder / "redis.sock"
    command = [program, "--port", "0", "--unixsocket", str(path), "--save", "", "--appendonly", "no"]
    with subprocess.Popen([*command, "--dir", str(folder)], stdout=subprocess.DEVNULL) as process:
        try:
            wait_for(path.exists, what="Redis' socket")
            yield f"unix://{path}"
        finally:
            process.terminate()


@contextmanager
def run_postgres(
    database: str = "dms", *, port: int = 0, autovacuum: bool = False, tls: bool = False
) -> Iterator[str]:
    """Run a PostgreSQL cluster; give the URL of an empty database in it.

    It is reached by a unix socket only; with `port` on the loopback, too, with a password, and the URL says that.
    """
    programs = Path(require("postgres")).parent
    folder = Path(tempfile.mkdtemp(prefix="dms-pg-"))
    user = _unprivileged(folder)

    def run(program: str, *arguments: str) -> None:
        done = subprocess.run(
            [str(programs / program), *arguments],
            user=user,
            cwd=folder,
            capture_output=True,
            text=True,
            env=_environment(),
        )
        assert done.returncode == 0, done.stdout + done.stderr

    data = str(folder / "data")
    password = secrets.token_urlsafe(12)
    (folder / "password").write_text(password)
    # By the socket whoever runs the tests, over TCP who knows the password.
    auth = ("--auth-local", "trust", "--auth-host", "scram-sha-256", "--pwfile", str(folder / "password"))
    run("initdb", "--pgdata", data, "--username", "dms", *auth, "--no-sync", "--encoding", "UTF8")
    listen = f"-p {port} -c listen_addresses=127.0.0.1" if port else "-c listen_addresses="
    lasting = f"-c fsync=off -c full_page_writes=off -c synchronous_commit=off -c autovacuum={autovacuum}"
    options = f"-k {folder} {listen} {lasting} -c jit=off -c max_connections=300"
    if tls:
        ensure_certificate_in(folder / "tls", [])
        for path in (folder / "tls", *(folder / "tls").iterdir()):
            os.chown(path, folder.stat().st_uid, -1)
        options += (
            f" -c ssl=on -c ssl_key_file={folder}/tls/key.pem -c ssl_cert_file={folder}/tls/certificate.pem"
        )
    run("pg_ctl", "--pgdata", data, "--wait", "--log", str(folder / "log"), "--options", options, "start")
    try:
        at = ("--port", str(port)) if port else ()
        run("createdb", "--host", str(folder), *at, "--username", "dms", database)
        if port:
            yield f"postgresql://dms:{password}@127.0.0.1:{port}/{database}"
        else:
            yield f"postgresql://dms@{quote(str(folder), safe='')}/{database}"
    finally:
        run("pg_ctl", "--pgdata", data, "--mode", "immediate", "stop")
        shutil.rmtree(folder, ignore_errors=True)


def create_postgres_database(url: str, name: str, template: str = "template1") -> str:
    """Make a database beside the one of `url`, empty or a copy of another; return its URL."""
    words = sql.SQL("CREATE DATABASE {} TEMPLATE {}").format(sql.Identifier(name), sql.Identifier(template))
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(words)
    return f"{url.rpartition('/')[0]}/{name}"


def _environment() -> dict[str, str]:
    return {"PATH": os.environ.get("PATH", "/usr/bin:/bin"), "LC_ALL": "C"}


def _unprivileged(folder: Path) -> str | None:
    """PostgreSQL refuses to run as root: give the folder to a user who is not."""
    if os.getuid() != 0:
        return None
    for name in ("postgres", "nobody"):
        try:
            person = pwd.getpwnam(name)
        except KeyError:
            continue
        os.chown(folder, person.pw_uid, person.pw_gid)
        return name
    raise AssertionError("no unprivileged user on this machine")
