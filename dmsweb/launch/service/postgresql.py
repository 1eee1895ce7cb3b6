"""The database of a site with several machines: a role and a database in the PostgreSQL of this machine."""

import errno
import os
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
lazy from dmsweb.setup.certificate import ensure_certificate_in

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


def ensure_database(address: str, password: str, report: Callable[[str], object]) -> str:
    """Make a database that other machines reach at `address`; return its URL.

    `password` is that of an earlier installation, or empty. Other databases stay as they are.
    """
    try:
        ip_address(address.replace("%", " "))  # a zone may hold any text
    except ValueError:
        hint = "give an address of this machine"
        raise Refusal("bad_address", f"{address} is not an IP address", hint=hint) from None
    _install(report)
    report("preparing PostgreSQL")
    password = password or secrets.token_hex(24)
    if NAME not in _run_sql("SELECT rolname FROM pg_roles").split():
        _run_sql(f"CREATE ROLE {NAME} LOGIN")
    # Only on standard input: every user of the machine can read command lines.
    _run_sql(f"SET password_encryption = 'scram-sha-256'; ALTER ROLE {NAME} LOGIN PASSWORD '{password}'")
    if NAME not in _run_sql("SELECT datname FROM pg_database").split():
        _run_sql(f"CREATE DATABASE {NAME} OWNER {NAME} ENCODING 'UTF8' TEMPLATE template0")
    if (
        _add_listen_address(address)
        | _enable_tls(address)
        | _add_hba_rules(build_hba_rules(address))
        | _raise_connection_limit()
    ):
        places.run_system_command(["systemctl", "restart", "postgresql"], "restarting PostgreSQL")
    host = f"[{address}]" if ":" in address else address
    return f"postgresql://{NAME}:{password}@{host}:{_run_sql('SHOW port')}/{NAME}?sslmode=require"


def build_hba_rules(address: str) -> list[str]:
    """Return the lines of pg_hba.conf for the networks of this machine, and for the private range of its `address`."""
    sources = ["samenet", *(str(network) for network in PRIVATE if ip_address(address) in network)]
    return [f"hostssl {NAME} {NAME} {source} scram-sha-256" for source in sources]


def has_missed_address(url: str, wait_s: float = ADDRESS_WAIT_S) -> bool:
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
    if is_managed_database(places.read_settings()) and has_missed_address(
        places.read_settings()["DATABASE_URL"]
    ):
        places.run_system_command(["systemctl", "try-restart", "postgresql"], "restarting PostgreSQL")


def is_managed_database(settings: Mapping[str, str]) -> bool:
    """Say whether the service's settings name the database that `ensure` has made on this machine."""
    url, own = settings.get("DATABASE_URL", ""), settings.get("DMS_BROKER_LISTEN", "").rpartition(":")[0]
    match = URL.fullmatch(url)
    if match is None or match["host"].strip("[]") != own.strip("[]"):
        return False
    # `ensure` keeps a password that somebody has chosen. With it, another port is taken for another server.
    return match["port"] == "5432" or re.fullmatch("[0-9a-f]{48}", match["password"]) is not None


def extract_role_password(url: str) -> str:
    """Return the password of the role that `ensure` made, or an empty text."""
    parts = urlsplit(url)
    return parts.password or "" if parts.username == NAME else ""


def drop_database() -> None:
    """Delete the database and its role."""
    if shutil.which("psql"):
        _run_sql(f"DROP DATABASE IF EXISTS {NAME}")
        _run_sql(f"DROP ROLE IF EXISTS {NAME}")


def _install(report: Callable[[str], object]) -> None:
    if not shutil.which("psql"):
        if not shutil.which("apt-get"):
            raise Refusal(
                "no_postgresql",
                "several machines need a PostgreSQL, and this machine has none",
                hint="install PostgreSQL 13 or later with its client, start it, and run this command again",
            )
        report("installing PostgreSQL")
        places.run_system_command(
            ["apt-get", "install", "--yes", "--quiet", "postgresql"], "installing PostgreSQL"
        )
    _ensure_cluster(report)
    places.run_system_command(["systemctl", "start", "postgresql"], "starting PostgreSQL")


def _ensure_cluster(report: Callable[[str], object]) -> None:
    """Make a cluster where Debian's packages have none: an administrator can install them so, or remove it."""
    if not shutil.which("pg_lsclusters") or places.run_system_command(
        ["pg_lsclusters", "--no-header"], "finding PostgreSQL"
    ):
        return
    report("creating a PostgreSQL cluster")
    version = max(Path("/usr/lib/postgresql").iterdir(), key=lambda folder: int(folder.name)).name
    places.run_system_command(
        ["pg_createcluster", "--locale", "C.UTF-8", version, "main"], "creating the cluster"
    )


def _run_sql(statement: str) -> str:
    completed = subprocess.run(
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
    if completed.returncode:
        raise Refusal("postgresql_failed", f"PostgreSQL refuses: {completed.stderr.strip()}", status=500)
    return completed.stdout.strip()


def _add_hba_rules(wanted: list[str]) -> bool:
    """Add the rules that pg_hba.conf lacks; return whether there were any."""
    file = Path(_run_sql("SHOW hba_file"))
    new = [rule for rule in wanted if rule not in file.read_text().splitlines()]
    if new:
        with file.open("a") as rules:
            rules.writelines(f"{line}\n" for line in ("", "# Further machines of the site.", *new))
    return bool(new)


def _enable_tls(address: str) -> bool:
    """Give a PostgreSQL without TLS a self-signed certificate; return whether it had none."""
    if _run_sql("SHOW ssl") == "on":
        return False
    data = Path(_run_sql("SHOW data_directory"))
    folder, owner = data / "dms-tls", data.stat()
    ensure_certificate_in(folder, [address])
    for path in (folder, *folder.iterdir()):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
    _run_sql(
        "ALTER SYSTEM SET ssl_key_file = 'dms-tls/key.pem';"
        "ALTER SYSTEM SET ssl_cert_file = 'dms-tls/certificate.pem';"
        "ALTER SYSTEM SET ssl = on"
    )
    return True


def _raise_connection_limit() -> bool:
    """Raise PostgreSQL's limit to `CONNECTIONS`; return whether it was lower."""
    lower = int(_run_sql("SHOW max_connections")) < CONNECTIONS
    if lower:
        _run_sql(f"ALTER SYSTEM SET max_connections = {CONNECTIONS}")
    return lower


def _add_listen_address(address: str) -> bool:
    """Let PostgreSQL listen on `address`, too; return whether that is new."""
    present = [part.strip() for part in _run_sql("SHOW listen_addresses").split(",") if part.strip()]
    if address in present or "*" in present:
        return False
    _run_sql(f"ALTER SYSTEM SET listen_addresses = '{','.join([*present, address])}'")
    return True


if __name__ == "__main__":
    main()
