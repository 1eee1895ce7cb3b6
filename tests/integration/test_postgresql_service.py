"""What `install --address` and a backup assume about PostgreSQL, judged by a real one."""

import os
import socket
import subprocess
from ipaddress import ip_address, ip_network
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import psycopg
import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.backup import databases
from dmsweb.database.address import DatabaseAddress
from dmsweb.home import Home
from dmsweb.launch import pins
from dmsweb.launch.service import postgresql
from dmsweb.launch.service.postgresql import build_hba_rules, has_missed_address
from dmsweb.setup.certificate import ensure_certificate_in
from dmsweb.setup.service_certificates import UnverifiableDatabaseError, find_database_certificate
from tests.support.require import require
from tests.support.services import find_free_port, run_postgres, wait_for


@pytest.fixture
def url():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with run_postgres(port=port) as found:
        yield found


@pytest.fixture(scope="module")
def tls_url():
    with run_postgres(port=find_free_port(), tls=True) as url:
        yield url


def test_a_server_that_does_not_listen_on_an_address_of_the_machine_is_noticed(url):
    assert not has_missed_address(url)
    assert has_missed_address(url.replace("127.0.0.1", "127.0.0.2"))
    # The machine does not have this address, so nothing is sent.
    assert not has_missed_address(url.replace("127.0.0.1", "192.0.2.1"), wait_s=0)


@pytest.mark.parametrize(
    ("own", "other", "admitted"),
    [
        ("100.101.1.2", "100.77.3.4", True),
        ("fd7a:115c::1", "fd7a:115c::2", True),
        ("10.0.0.5", "8.8.8.8", False),
    ],
)
def test_a_machine_with_a_network_of_one_address_is_admitted(tls_url, own, other, admitted):
    """The server only parses the rules, and never loads them."""
    with psycopg.connect(tls_url, autocommit=True) as server:
        file = Path(server.execute("SHOW hba_file").fetchone()[0])
        file.write_text("\n".join(build_hba_rules(own)))
        rules = server.execute("SELECT address, netmask, error FROM pg_hba_file_rules").fetchall()
        assert [error for *_, error in rules if error] == []
    ranges = [ip_network((at, int(ip_address(mask)).bit_count())) for at, mask, _ in rules if mask]
    assert any(ip_address(other) in one for one in ranges) is admitted


@pytest.fixture
def dump(url, tmp_path, monkeypatch):
    require("pg_dump")
    parts = urlsplit(url)

    def dumped(**options):
        given = {"NAME": "dms", "USER": "dms", "PASSWORD": parts.password, "HOST": "", "PORT": parts.port}
        default = SimpleNamespace(vendor="postgresql", settings_dict=given | {"OPTIONS": options})
        monkeypatch.setattr(databases, "connections", {"default": default})
        return databases.dump_databases(tmp_path)[databases.DUMP].read_bytes()

    return dumped


def test_dump_uses_the_connection_options(dump):
    assert dump(host="127.0.0.1").startswith(b"PGDMP")
    with pytest.raises(Refusal, match="SSL was required"):
        dump(host="127.0.0.1", sslmode="require")


def test_a_dump_opens_a_client_key_that_has_a_passphrase(url, dump, tmp_path):
    def key_pair(folder, name, *more):
        key, certificate = folder / f"{name}.key", folder / f"{name}.crt"
        words = [
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-subj",
            "/CN=dms",
            "-keyout",
            key,
            "-out",
            certificate,
        ]
        subprocess.run(["openssl", *words, *more], check=True, capture_output=True)
        key.chmod(0o600)
        return key, certificate

    with psycopg.connect(url, autocommit=True) as server:
        folder = Path(server.execute("SHOW data_directory").fetchone()[0])
        for file in key_pair(folder, "server", "-nodes"):
            os.chown(file, folder.stat().st_uid, -1)
        server.execute("ALTER SYSTEM SET ssl = on")
        server.execute("SELECT pg_reload_conf()")
        wait_for(lambda: server.execute("SHOW ssl").fetchone()[0] == "on", what="TLS")
    key, certificate = key_pair(tmp_path, "client", "-passout", "pass:two words")
    options = {"host": "127.0.0.1", "sslmode": "require", "sslkey": key, "sslcert": certificate}
    assert dump(**options, sslpassword="two words").startswith(b"PGDMP")
    with pytest.raises(Refusal, match="private key"):
        dump(**options, sslpassword="another")


def test_installation_turns_tls_on_and_a_node_accepts_only_that_certificate(url, tmp_path, monkeypatch):
    def run_sql(statements):
        command = ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", url]
        return subprocess.run(
            command, input=statements, capture_output=True, text=True, check=True
        ).stdout.strip()

    # The installation reaches the machine's own cluster as the user postgres.
    monkeypatch.setattr(postgresql, "_run_sql", run_sql)
    assert postgresql._enable_tls("127.0.0.1")
    run_sql("SELECT pg_reload_conf()")
    wait_for(lambda: "\nt" in run_sql("SHOW ssl; SELECT bool_or(ssl) FROM pg_stat_ssl"), what="TLS")
    assert not postgresql._enable_tls("127.0.0.1")

    (home := Home(tmp_path / "home")).create()
    pins.save_pin(home, "database", find_database_certificate(DatabaseAddress.parse(url)))
    psycopg.connect(pins.pin_database_url(home, url)).close()
    ensure_certificate_in(tmp_path / "other", ["127.0.0.1"])
    pins.save_pin(home, "database", (tmp_path / "other" / "certificate.pem").read_text())
    with pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
        psycopg.connect(pins.pin_database_url(home, url))


def test_database_on_another_machine_needs_a_named_certificate(tmp_path):
    # The machine does not have this address, so nothing is sent.
    remote = "postgresql://dms:secret@192.0.2.1/dms"
    with pytest.raises(UnverifiableDatabaseError, match="another machine"):
        find_database_certificate(DatabaseAddress.parse(f"{remote}?sslmode=require"))
    (file := tmp_path / "authority.pem").write_text("the authority")
    assert find_database_certificate(DatabaseAddress.parse(f"{remote}?sslrootcert={file}")) == "the authority"
    assert find_database_certificate(DatabaseAddress.parse(f"{remote}?sslmode=disable")) == ""
