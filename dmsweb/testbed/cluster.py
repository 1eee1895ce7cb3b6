"""The database of a test-bed site with three hosts: etcd and Patroni on each, with the files of `deploy/hosts`.

Like the engine of a machine, both outlive the site's software and end with their machine.
"""

import secrets
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from string import Template

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import create_private_file
from capabilities.rules.product import ROOT
from capabilities.rules.refusal import Refusal
from capabilities.rules.variables import parse_variables
from dmsweb.launch.pins import join_url_options
from dmsweb.launch.processes.logs import read_last_log_line
from dmsweb.testbed import database
from dmsweb.testbed.rules import DATABASE_PORT, BedLayout, MachineLayout
from dmsweb.testbed.shell import PATH, build_netns_prefix, run_program

FILES = ROOT / "deploy" / "hosts"
CERTIFICATE_FOLDER = "/etc/etcd"
POLL_S = 0.5


def build_url(plan: BedLayout) -> str:
    """Return the address of the site's database, with all its servers."""
    certificate = _get_folder(plan.hosts[0]) / "tls" / "postgresql.crt"
    options = {"sslmode": "verify-ca", "sslrootcert": str(certificate)}
    return join_url_options(f"{_build_login(plan, database.USER)}/{database.NAME}", options)


def _build_login(plan: BedLayout, user: str) -> str:
    servers = ",".join(f"{host.address}:{DATABASE_PORT}" for host in plan.hosts)
    return f"postgresql://{user}:{_ensure_password(plan)}@{servers}"


def create(plan: BedLayout) -> None:
    """Start all members, and create the site's database as soon as a write is safe. Raises Refusal."""
    _create_certificate(plan)
    for host in plan.hosts:
        start(plan, host)
    # The rules of the cluster admit its superuser only from the hosts.
    login = _build_login(plan, "postgres")
    psql = (
        *build_netns_prefix(plan.hosts[0].netns),
        "psql",
        "-Atw",
        f"{login}/postgres?target_session_attrs=read-write",
    )
    standbys = "SELECT count(*) = 2 AND bool_or(sync_state = 'sync') FROM pg_stat_replication"
    until = time.monotonic() + NUMBERS.ready_timeout_s + NUMBERS.testbed_database_timeout_s
    while subprocess.run([*psql, "-c", standbys], capture_output=True, check=False).stdout != b"t\n":
        if time.monotonic() > until:
            reason = read_last_log_line(_get_folder(plan.hosts[0]) / "patroni.log")
            raise Refusal("testbed_failed", f"the database of the hosts does not start: {reason}", status=500)
        time.sleep(POLL_S)
    role = f"CREATE ROLE {database.USER} LOGIN PASSWORD '{_ensure_password(plan)}';"
    run_program(
        *psql, stdin=f"{role} CREATE DATABASE {database.NAME} OWNER {database.USER};", display_name="psql"
    )


def start(plan: BedLayout, host: MachineLayout) -> None:
    """Start etcd and Patroni on a machine, unless they run."""
    folder = _get_folder(host)
    database.create_owned_folder(folder)
    values = {
        "ADDRESS": host.address,
        "CLUSTER_PASSWORD": _ensure_password(plan),
        "POSTGRESQL_BIN": str(database.find_program_folder()),
        **{name: member.address for name, member in zip(("ONE", "TWO", "THREE"), plan.hosts, strict=True)},
    }
    etcd, patroni = (
        Template((FILES / name).read_text())
        .substitute(values)
        .replace(CERTIFICATE_FOLDER, str(folder / "tls"))
        for name in ("etcd.env", "patroni.yml")
    )
    (folder / "patroni.yml").write_text(patroni)
    variables = parse_variables(line for line in etcd.splitlines() if not line.startswith("#"))
    # All machines share one file system, so only the folders differ from those of a real host.
    _launch(host, ["etcd"], variables | {"ETCD_DATA_DIR": str(folder / "etcd")})
    own = {"PATRONI_POSTGRESQL_DATA_DIR": str(folder / "data"), "HOME": str(folder)}
    _launch(
        host, [*database.build_setpriv_prefix(), "patroni", str(folder / "patroni.yml")], own, name="patroni"
    )


def _create_certificate(plan: BedLayout) -> None:
    """Give all hosts the certificate that etcd and Patroni require of their clients."""
    first, *others = (_get_folder(host) / "tls" for host in plan.hosts)
    addresses = (host.address for host in plan.hosts)
    run_program("sh", str(FILES / "create-certificate.sh"), str(first), *addresses)
    for folder in others:
        shutil.copytree(first, folder)


def _launch(
    host: MachineLayout, command: Sequence[str], variables: Mapping[str, str], name: str = "etcd"
) -> None:
    """Start a program under a lock, with which a second start ends at once."""
    folder = _get_folder(host)
    with (folder / f"{name}.log").open("ab") as log:
        subprocess.Popen(
            [
                *build_netns_prefix(host.netns),
                "flock",
                "--nonblock",
                "--close",
                str(folder / f"{name}.lock"),
                *command,
            ],
            env={"PATH": PATH, "LC_ALL": "C.UTF-8", **variables},
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def _get_folder(host: MachineLayout) -> Path:
    return host.folder / "cluster"


def _ensure_password(plan: BedLayout) -> str:
    path = plan.folder / f"{plan.prefix}password"
    if not path.exists():
        create_private_file(path, secrets.token_hex(12))
    return path.read_text()
