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
from dmsweb.launch.service.postgresql import build_hba_rules, has_missed_address
from tests.support.require import require
from tests.support.services import run_postgres, wait_for


@pytest.fixture
def url():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with run_postgres(port=port) as found:
        yield found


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
def test_a_machine_with_a_network_of_one_address_is_admitted(url, own, other, admitted):
    with psycopg.connect(url, autocommit=True) as server:
        file = Path(server.execute("SHOW hba_file").fetchone()[0])
        file.write_text("\n".join(build_hba_rules(own, encrypted=False)))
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
