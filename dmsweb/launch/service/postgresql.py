"""The database of a site with several machines: a role and a database in the PostgreSQL of this machine."""

from __future__ import annotations

import errno
import re
import secrets
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from urllib.parse import urlsplit

from capabilities.rules.refusal import Refusal
from dmsweb.launch.service import places

NAME = "dms"
ADMIN = "postgres"
# Tailscale, WireGuard and some clouds give each machine a network of one address, within one of these.
PRIVATE = tuple(
    map(ip_network, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"))
)
# PostgreSQL comes with 100. The host node takes up to 90 of them, and each further machine about ten.
CONNECTIONS = 300
ADDRESS_WAIT_S = 60
# `ensure` returns this form, also in release 0.3. An operator may have changed `sslmode` and added options.
URL = re.compile(
    rf"postgresql://{NAME}:(?P<password>[^/]+)@(?P<host>[^/,@]+):(?P<port>\d+)/{NAME}\?sslmode=.+"
)


def ensure(address: str, password: str, say: Callable[[str], object]) -> str:
    """Make a database that other machines reach at `address`; return its URL.

    `password` is that of an earlier installation, or empty. Other databases stay as they are.
    """
    try:
        ip_address(address.replace("%", " "))  # a zone may hold any text
    except ValueError:
        hint = "give an address of this machine"
        raise Refusal("bad_address", f"{address} is not an IP address", hint=hint) from None
    _install(say)
    say("preparing PostgreSQL")
    password = password or secrets.token_hex(24)
    if NAME not in _ask("SELECT rolname FROM pg_roles").split():
        _ask(f"CREATE ROLE {NAME} LOGIN")
    # Only on standard input: every user of the machine can read command lines.
    _ask(f"SET password_encryption = 'scram-sha-256'; ALTER ROLE {NAME} LOGIN PASSWORD '{password}'")
    if NAME not in _ask("SELECT datname FROM pg_database").split():
        _ask(f"CREATE DATABASE {NAME} OWNER {NAME} ENCODING 'UTF8' TEMPLATE template0")
    encrypted = _ask("SHOW ssl") == "on"
    if _listen(address) | _allow(login_rules(address, encrypted=encrypted)) | _more_connections():
        places.run(["systemctl", "restart", "postgresql"], "restarting PostgreSQL")
    host = f"[{address}]" if ":" in address else address
    return f"postgresql://{NAME}:{password}@{host}:{_ask('SHOW port')}/{NAME}?sslmode=" + (
        "require" if encrypted else "disable"
    )


def login_rules(address: str, *, encrypted: bool) -> list[str]:
    """Return the lines of pg_hba.conf for the networks of this machine, and for the private range of its `address`."""
    sources = ["samenet", *(str(one) for one in PRIVATE if ip_address(address) in one)]
    return [f"{'hostssl' if encrypted else 'host'} {NAME} {NAME} {one} scram-sha-256" for one in sources]


def missed_its_address(url: str, wait_s: float = ADDRESS_WAIT_S) -> bool:
    """Say whether nothing listens at the host of `url` although this machine has that address, or gets it in time."""
    parts = urlsplit(url)
    host, until = parts.hostname or "", time.monotonic() + wait_s
    while True:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe, suppress(OSError):
            probe.bind((host, 0))
            probe.settimeout(5)
            return probe.connect_ex((host, parts.port or 5432)) == errno.ECONNREFUSED
        if time.monotonic() >= until:
            return False
        time.sleep(0.5)


def main() -> None:
    """Restart a PostgreSQL that started before the site's address existed: it never tries that address again."""
    if is_own(places.settings()) and missed_its_address(places.settings()["DATABASE_URL"]):
        places.run(["systemctl", "try-restart", "postgresql"], "restarting PostgreSQL")


def is_own(settings: Mapping[str, str]) -> bool:
    """Say whether the service's settings name the database that `ensure` has made on this machine."""
    url, own = settings.get("DATABASE_URL", ""), settings.get("DMS_BROKER_LISTEN", "").rpartition(":")[0]
    made = URL.fullmatch(url)
    if made is None or made["host"].strip("[]") != own.strip("[]"):
        return False
    # `ensure` keeps a password that somebody has chosen. With it, another port is taken for another server.
    return made["port"] == "5432" or re.fullmatch("[0-9a-f]{48}", made["password"]) is not None


def password_in(url: str) -> str:
    """Return the password of the role that `ensure` made, or an empty text."""
    parts = urlsplit(url)
    return parts.password or "" if parts.username == NAME else ""


def remove() -> None:
    """Delete the database and its role."""
    if shutil.which("psql"):
        _ask(f"DROP DATABASE IF EXISTS {NAME}")
        _ask(f"DROP ROLE IF EXISTS {NAME}")


def _install(say: Callable[[str], object]) -> None:
    if not shutil.which("psql"):
        if not shutil.which("apt-get"):
            raise Refusal(
                "no_postgresql",
                "several machines need a PostgreSQL, and this machine has none",
                hint="install PostgreSQL 13 or later with its client, start it, and run this command again",
            )
        say("installing PostgreSQL")
        places.run(["apt-get", "install", "--yes", "--quiet", "postgresql"], "installing PostgreSQL")
    _cluster(say)
    places.run(["systemctl", "start", "postgresql"], "starting PostgreSQL")


def _cluster(say: Callable[[str], object]) -> None:
    """Make a cluster where Debian's packages have none: an administrator can install them so, or remove it."""
    if not shutil.which("pg_lsclusters") or places.run(
        ["pg_lsclusters", "--no-header"], "finding PostgreSQL"
    ):
        return
    say("creating a PostgreSQL cluster")
    version = max(Path("/usr/lib/postgresql").iterdir(), key=lambda folder: int(folder.name)).name
    places.run(["pg_createcluster", "--locale", "C.UTF-8", version, "main"], "creating the cluster")


def _ask(statement: str) -> str:
    done = subprocess.run(
        ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", ADMIN],
        input=statement,
        user=ADMIN,
        group=ADMIN,
        extra_groups=[],
        cwd="/",
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise Refusal("postgresql_failed", f"PostgreSQL refuses: {done.stderr.strip()}", status=500)
    return done.stdout.strip()


def _allow(wanted: list[str]) -> bool:
    """Add the rules that pg_hba.conf lacks; return whether there were any."""
    file = Path(_ask("SHOW hba_file"))
    new = [rule for rule in wanted if rule not in file.read_text().splitlines()]
    if new:
        with file.open("a") as rules:
            rules.writelines(f"{line}\n" for line in ("", "# Further machines of the site.", *new))
    return bool(new)


def _more_connections() -> bool:
    """Raise PostgreSQL's limit to `CONNECTIONS`; return whether it was lower."""
    lower = int(_ask("SHOW max_connections")) < CONNECTIONS
    if lower:
        _ask(f"ALTER SYSTEM SET max_connections = {CONNECTIONS}")
    return lower


def _listen(address: str) -> bool:
    """Let PostgreSQL listen on `address`, too; return whether that is new."""
    present = [part.strip() for part in _ask("SHOW listen_addresses").split(",") if part.strip()]
    if address in present or "*" in present:
        return False
    _ask(f"ALTER SYSTEM SET listen_addresses = '{','.join([*present, address])}'")
    return True


if __name__ == "__main__":
    main()
