"""Commands beside a running worker sign without scrypt, and what is sent to its socket blocks nobody."""

import hashlib
import os
import socket
import stat
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules import agent, keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.key.rules.keystore import KeystoreError
from dmsweb.cli.main import run
from dmsweb.home import Home
from workers.runtime import key_agent
from workers.runtime.key_agent import KeyHolder

pytestmark = pytest.mark.ci

PASSPHRASE = "correct horse"
KEYS = {"dms": KeyType.Ed25519, "org": KeyType.Secp256k1}


@pytest.fixture(scope="module")
def keys() -> dict[str, tuple[PrivateKey, dict[str, Any]]]:
    made = {name: PrivateKey.generate(kind) for name, kind in KEYS.items()}
    return {name: (key, keystore.seal_key(name, key, PASSPHRASE)) for name, key in made.items()}


@pytest.fixture
def home(
    keys: dict[str, tuple[PrivateKey, dict[str, Any]]], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Home]:
    """A home with two keys, of which the worker holds its own."""
    monkeypatch.setenv("DMS_PASSPHRASE", PASSPHRASE)
    # A command that waits in vain unlocks the keystore itself: here not because the machine is busy.
    for side in (agent, key_agent):
        monkeypatch.setattr(side, "NUMBERS", replace(NUMBERS, held_key_timeout_s=30.0))
    with tempfile.TemporaryDirectory(prefix="dms-held-") as folder:
        home = Home(Path(folder))
        monkeypatch.setenv("DMS_HOME", folder)
        home.create()
        for name, (_, document) in keys.items():
            keystore.write_keystore(home.path("key", f"{name}.json"), document)
        key, document = keys["dms"]
        KeyHolder({agent.compute_agent_key_name(document, PASSPHRASE): key}).start(
            home.get_socket_path(agent.SOCKET)
        )
        yield home


@pytest.fixture
def stretched(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """One entry for each time that scrypt has run."""
    times: list[int] = []
    real = hashlib.scrypt

    def counted(*args: Any, **options: Any) -> bytes:
        times.append(options["n"])
        return real(*args, **options)

    monkeypatch.setattr(hashlib, "scrypt", counted)
    return times


def test_key_is_decrypted_only_once_while_the_agent_runs(
    home: Home,
    keys: dict[str, tuple[PrivateKey, dict[str, Any]]],
    stretched: list[int],
    capsys: pytest.CaptureFixture[str],
) -> None:
    def did(name: str) -> str:
        assert run(["key", "did", name]) == 0
        return capsys.readouterr().out.strip()

    assert did("dms") == encode_did_key(keys["dms"][0].public)
    assert stretched == []
    assert did("org") == did("org") == encode_did_key(keys["org"][0].public)
    assert len(stretched) == 1
    for name, (key, _) in keys.items():
        signer = agent.open_agent_signer(home.get_socket_path, home.path("key", f"{name}.json"), PASSPHRASE)
        assert not isinstance(signer, PrivateKey)
        assert key.public.verify(b"message", signer.sign(b"message"))
    assert len(stretched) == 1
    assert run(["key", "lock"]) == 0
    capsys.readouterr()
    did("dms")
    assert len(stretched) == 1
    did("org")
    assert len(stretched) == 2


def test_agent_refuses_to_sign_without_the_right_passphrase(home: Home, stretched: list[int]) -> None:
    with pytest.raises(KeystoreError, match="passphrase is wrong"):
        agent.open_agent_signer(home.get_socket_path, home.path("key", "dms.json"), "wrong horse")
    assert len(stretched) == 1
    assert stat.S_IMODE(home.get_socket_path(agent.SOCKET).stat().st_mode) == 0o600


def test_signer_falls_back_to_the_key_file_when_the_site_stops(
    home: Home, keys: dict[str, tuple[PrivateKey, dict[str, Any]]], stretched: list[int]
) -> None:
    signer = agent.open_agent_signer(home.get_socket_path, home.path("key", "dms.json"), PASSPHRASE)
    home.get_socket_path(agent.SOCKET).unlink()
    assert keys["dms"][0].public.verify(b"message", signer.sign(b"message"))
    assert len(stretched) == 1


@pytest.mark.parametrize("words", [("delete", "org", "--yes"), ("new", "org", "--force")])
def test_agent_forgets_a_deleted_key(
    home: Home, keys: dict[str, tuple[PrivateKey, dict[str, Any]]], words: tuple[str, ...]
) -> None:
    where, name = (
        str(home.get_socket_path(agent.SOCKET)),
        agent.compute_agent_key_name(keys["org"][1], PASSPHRASE),
    )
    agent.open_agent_signer(home.get_socket_path, home.path("key", "org.json"), PASSPHRASE)
    assert answer(where, agent.PUBLIC + name) == keys["org"][0].public.marshal()
    assert run(["key", *words]) == 0
    assert answer(where, agent.PUBLIC + name) == b""


def test_malformed_request_is_refused_and_blocks_no_other_client(
    home: Home, stretched: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    where = str(home.get_socket_path(agent.SOCKET))
    with socket.socket(socket.AF_UNIX) as silent:
        silent.connect(where)
        silent.sendall(agent.SIGN)
        name = os.urandom(agent.NAME_BYTES)
        noise = b"?" + os.urandom(500)  # which alone might begin as a question that makes sense
        for said in (b"", b"s", noise, agent.LEND + name + b"no key", agent.SIGN + name + b"x"):
            assert answer(where, said) == b""
        assert answer(where, agent.SIGN + bytes(NUMBERS.envelope_max_bytes + 100)) == b""
        signer = agent.open_agent_signer(home.get_socket_path, home.path("key", "dms.json"), PASSPHRASE)
        assert signer.sign(b"message")
        assert stretched == []
    monkeypatch.setattr(key_agent, "NUMBERS", NUMBERS)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.connect(where)
        silent.sendall(agent.SIGN)
        silent.settimeout(10 * NUMBERS.held_key_timeout_s)
        assert silent.recv(1) == b""  # it is let go after a while


def answer(where: str, said: bytes) -> bytes:
    """Return what the socket at `where` answers; nothing, too, where it hangs up in the middle."""
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(10 * NUMBERS.held_key_timeout_s)
        link.connect(where)
        try:
            link.sendall(said)
            link.shutdown(socket.SHUT_WR)
            return link.recv(100)
        except BrokenPipeError, ConnectionResetError:
            return b""
