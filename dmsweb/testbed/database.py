"""The PostgreSQL of a test-bed site that has worker nodes.

Like the site's container engine, it outlives the site's software and ends with its machine.
"""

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
from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.refusal import Refusal
from dmsweb.launch.processes.logs import read_last_log_line
from dmsweb.setup.certificate import ensure_certificate_in
from dmsweb.testbed.rules import DATABASE_PORT, MachineLayout
from dmsweb.testbed.shell import PATH, build_netns_prefix, run_program

NAME, USER = "dms", "dms"
INSTALLED = Path("/usr/lib/postgresql")
# PostgreSQL refuses to run as root. The first of these users that exists runs it.
SYSTEM_USERS = ("postgres", "nobody")
POLL_S = 0.05
OPTIONS = "-c fsync=off -c full_page_writes=off -c unix_socket_directories= -c max_connections=300"


def find_program_folder() -> Path | None:
    """Return the folder with the programs of the newest PostgreSQL, or None if none is installed."""
    candidates = sorted(INSTALLED.glob("*/bin/initdb"), key=lambda path: _parse_version(path.parts[-3]))
    program = str(candidates[-1]) if candidates else shutil.which("initdb", path=PATH)
    return Path(program).parent if program else None


def build_url(site: MachineLayout) -> str:
    """Return the address of the site's database; raise OSError if it has not been created."""
    password = _get_password_path(site).read_text().strip()
    return f"postgresql://{USER}:{password}@{site.address}:{DATABASE_PORT}/{NAME}"


def start(site: MachineLayout) -> None:
    """Start the database of a site, after creating it if needed, and wait until it answers. Raises Refusal."""
    if _is_responding(site):
        return
    data, log = _get_folder(site) / "data", _get_folder(site) / "log"
    if not data.exists():
        _init_data_folder(site)
    # The file may be from a killed machine, and its pid may belong to another process now.
    (data / "postmaster.pid").unlink(missing_ok=True)
    listen = f"-c listen_addresses={site.address} -p {DATABASE_PORT} {OPTIONS}"
    _run(site, "pg_ctl", "--pgdata", str(data), "--no-wait", "--log", str(log), "--options", listen, "start")
    until = time.monotonic() + NUMBERS.testbed_database_timeout_s
    while not _is_responding(site):
        if time.monotonic() > until:
            raise Refusal(
                "testbed_failed",
                f"the database of {site.name} does not start: {read_last_log_line(log)}",
                status=500,
            )
        time.sleep(POLL_S)
    _ensure_database(site)


def create_owned_folder(folder: Path) -> None:
    """Create a folder that belongs to the user of PostgreSQL."""
    folder.mkdir(parents=True, exist_ok=True)
    account = pwd.getpwnam(_choose_system_user())
    os.chown(folder, account.pw_uid, account.pw_gid)


def build_setpriv_prefix() -> tuple[str, ...]:
    """Return the prefix that runs a command as the user of PostgreSQL, who can still enter root's folders."""
    rights = ("--inh-caps=-all,+dac_override", "--ambient-caps=-all,+dac_override")
    group = str(pwd.getpwnam(_choose_system_user()).pw_gid)
    return (
        "setpriv",
        f"--reuid={_choose_system_user()}",
        f"--regid={group}",
        "--clear-groups",
        *rights,
        "--",
    )


def _init_data_folder(site: MachineLayout) -> None:
    folder = _get_folder(site)
    create_owned_folder(folder)
    account = pwd.getpwnam(_choose_system_user())
    with suppress(FileNotFoundError):
        _get_password_path(site).unlink()
    create_private_file(_get_password_path(site), secrets.token_urlsafe(12))
    password_file = folder / "given"
    password_file.write_text(_get_password_path(site).read_text())
    os.chown(password_file, account.pw_uid, account.pw_gid)
    auth = ("--auth", "scram-sha-256", "--pwfile", str(password_file), "--username", USER)
    _run(site, "initdb", "--pgdata", str(folder / "data"), *auth, "--no-sync", "--encoding", "UTF8")
    password_file.unlink()
    ensure_certificate_in(folder / "tls", [site.address])
    for source, target in (("key.pem", "server.key"), ("certificate.pem", "server.crt")):
        os.chown((folder / "tls" / source).rename(folder / "data" / target), account.pw_uid, account.pw_gid)
    with (folder / "data" / "postgresql.conf").open("a") as configuration:
        configuration.write("ssl = on\n")
    with (folder / "data" / "pg_hba.conf").open("a") as rules:
        rules.write("host all all 0.0.0.0/0 scram-sha-256\n")  # only the test-bed can reach it


def _ensure_database(site: MachineLayout) -> None:
    """Create the empty database if it does not exist."""
    with psycopg.connect(build_url(site).rpartition("/")[0] + "/postgres", autocommit=True) as link:
        if link.execute("SELECT 1 FROM pg_database WHERE datname = %s", [NAME]).fetchone() is None:
            link.execute(f"CREATE DATABASE {NAME}")


def _run(site: MachineLayout, program: str, *arguments: str) -> None:
    """Run a program of PostgreSQL."""
    folder = find_program_folder()
    if folder is None:
        raise Refusal("testbed_failed", "PostgreSQL is not installed", status=500)
    run_program(
        *build_netns_prefix(site.netns),
        "env",
        "LC_ALL=C",
        *build_setpriv_prefix(),
        str(folder / program),
        *arguments,
    )


def _choose_system_user() -> str:
    for name in SYSTEM_USERS:
        with suppress(KeyError):
            return pwd.getpwnam(name).pw_name
    raise Refusal("testbed_failed", "no user of this machine may run PostgreSQL", status=500)


def _is_responding(site: MachineLayout) -> bool:
    """Say whether the database accepts connections."""
    try:
        socket.create_connection((site.address, DATABASE_PORT), timeout=1).close()
        psycopg.connect(build_url(site).rpartition("/")[0] + "/postgres", connect_timeout=2).close()
    except OSError, psycopg.OperationalError:
        return False
    return True


def _get_folder(site: MachineLayout) -> Path:
    return site.folder / "postgres"


def _get_password_path(site: MachineLayout) -> Path:
    return site.folder / "postgres-password"


def _parse_version(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 0.0
