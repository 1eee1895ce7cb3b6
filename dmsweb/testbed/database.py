"""The PostgreSQL of a test-bed site that has worker nodes.

Like the site's container engine, it outlives the site's software and ends with its machine.
"""

from __future__ import annotations

import os
import pwd
import secrets
import shutil
import socket
import time
from contextlib import suppress
from pathlib import Path

import psycopg

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.home import write_private
from dmsweb.launch.processes.logs import last_line
from dmsweb.testbed.rules.plan import DATABASE_PORT, SitePlan
from dmsweb.testbed.shell import PATH, run, within

NAME, USER = "dms", "dms"
INSTALLED = Path("/usr/lib/postgresql")
# PostgreSQL refuses to run as root. The first of these users that exists runs it.
PEOPLE = ("postgres", "nobody")
LOOK_S = 0.05
OPTIONS = "-c fsync=off -c full_page_writes=off -c unix_socket_directories= -c max_connections=300"


def programs() -> Path | None:
    """Return the folder with the programs of the newest PostgreSQL, or None if none is installed."""
    found = sorted(INSTALLED.glob("*/bin/initdb"), key=lambda path: _version(path.parts[-3]))
    program = str(found[-1]) if found else shutil.which("initdb", path=PATH)
    return Path(program).parent if program else None


def url(site: SitePlan) -> str:
    """Return the address of the site's database; raise OSError if it has not been created."""
    password = _password(site).read_text().strip()
    return f"postgresql://{USER}:{password}@{site.address}:{DATABASE_PORT}/{NAME}"


def start(site: SitePlan) -> None:
    """Start the database of a site, after creating it if needed, and wait until it answers. Raises Refusal."""
    if _answers(site):
        return
    data, log = _folder(site) / "data", _folder(site) / "log"
    if not data.exists():
        _make(site)
    # The file may be from a killed machine, and its pid may belong to another process now.
    (data / "postmaster.pid").unlink(missing_ok=True)
    listen = f"-c listen_addresses={site.address} -p {DATABASE_PORT} {OPTIONS}"
    _run(site, "pg_ctl", "--pgdata", str(data), "--no-wait", "--log", str(log), "--options", listen, "start")
    until = time.monotonic() + NUMBERS.testbed_database_timeout_s
    while not _answers(site):
        if time.monotonic() > until:
            raise Refusal(
                "testbed_failed", f"the database of {site.name} does not start: {last_line(log)}", status=500
            )
        time.sleep(LOOK_S)
    _database(site)


def folder_make(folder: Path) -> None:
    """Create a folder that belongs to the user of PostgreSQL."""
    folder.mkdir(parents=True, exist_ok=True)
    person = pwd.getpwnam(_person())
    os.chown(folder, person.pw_uid, person.pw_gid)


def as_its_user() -> tuple[str, ...]:
    """Return the prefix that runs a command as the user of PostgreSQL, who can still enter root's folders."""
    rights = ("--inh-caps=-all,+dac_override", "--ambient-caps=-all,+dac_override")
    group = str(pwd.getpwnam(_person()).pw_gid)
    return ("setpriv", f"--reuid={_person()}", f"--regid={group}", "--clear-groups", *rights, "--")


def _make(site: SitePlan) -> None:
    folder = _folder(site)
    folder_make(folder)
    person = pwd.getpwnam(_person())
    with suppress(FileNotFoundError):
        _password(site).unlink()
    write_private(_password(site), secrets.token_urlsafe(12))
    given = folder / "given"
    given.write_text(_password(site).read_text())
    os.chown(given, person.pw_uid, person.pw_gid)
    auth = ("--auth", "scram-sha-256", "--pwfile", str(given), "--username", USER)
    _run(site, "initdb", "--pgdata", str(folder / "data"), *auth, "--no-sync", "--encoding", "UTF8")
    given.unlink()
    with (folder / "data" / "pg_hba.conf").open("a") as rules:
        rules.write("host all all 0.0.0.0/0 scram-sha-256\n")  # only the test-bed can reach it


def _database(site: SitePlan) -> None:
    """Create the empty database if it does not exist."""
    with psycopg.connect(url(site).rpartition("/")[0] + "/postgres", autocommit=True) as link:
        if link.execute("SELECT 1 FROM pg_database WHERE datname = %s", [NAME]).fetchone() is None:
            link.execute(f"CREATE DATABASE {NAME}")


def _run(site: SitePlan, program: str, *arguments: str) -> None:
    """Run a program of PostgreSQL."""
    folder = programs()
    if folder is None:
        raise Refusal("testbed_failed", "PostgreSQL is not installed", status=500)
    run(*within(site.netns), "env", "LC_ALL=C", *as_its_user(), str(folder / program), *arguments)


def _person() -> str:
    for name in PEOPLE:
        with suppress(KeyError):
            return pwd.getpwnam(name).pw_name
    raise Refusal("testbed_failed", "no user of this machine may run PostgreSQL", status=500)


def _answers(site: SitePlan) -> bool:
    """Say whether the database accepts connections."""
    try:
        socket.create_connection((site.address, DATABASE_PORT), timeout=1).close()
        psycopg.connect(url(site).rpartition("/")[0] + "/postgres", connect_timeout=2).close()
    except (OSError, psycopg.OperationalError):
        return False
    return True


def _folder(site: SitePlan) -> Path:
    return site.folder / "postgres"


def _password(site: SitePlan) -> Path:
    return site.folder / "postgres-password"


def _version(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 0.0
