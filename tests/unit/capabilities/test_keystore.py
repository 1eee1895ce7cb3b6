"""The keystore file: exact layout, round trip, and what a hostile file cannot do."""

import copy
import json
import stat
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.key.rules import keystore
from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.key.rules.keystore import KeystoreError, seal_key, unseal_key

PASSPHRASE = "correct horse"


@pytest.fixture(scope="module")
def key() -> PrivateKey:
    return PrivateKey.generate()


@pytest.fixture(scope="module")
def sealed(key: PrivateKey) -> dict[str, Any]:
    return seal_key("dms", key, PASSPHRASE)


@pytest.fixture
def document(sealed: dict[str, Any]) -> dict[str, Any]:
    return copy.deepcopy(sealed)


def test_keystore_document_has_the_expected_layout(key: PrivateKey, monkeypatch: pytest.MonkeyPatch) -> None:
    """The key is sealed at the cost of a real site; other tests save that."""
    monkeypatch.setattr(keystore, "NUMBERS", replace(NUMBERS, keystore_n=Numbers().keystore_n))
    document = seal_key("dms", key, PASSPHRASE)
    assert list(document) == ["id", "version", "crypto"]
    crypto = document["crypto"]
    assert list(crypto) == ["cipher", "ciphertext", "cipherparams", "kdf", "kdfparams", "mac"]
    assert (document["id"], document["version"], crypto["cipher"]) == ("dms", 3, "aes-256-ctr")
    params = crypto["kdfparams"]
    assert {name: params[name] for name in ("n", "r", "p", "dklen")} == {
        "n": 262144,
        "r": 8,
        "p": 1,
        "dklen": 64,
    }
    assert len(bytes.fromhex(params["salt"])) == 64
    assert len(bytes.fromhex(crypto["cipherparams"]["iv"])) == 16
    assert len(bytes.fromhex(crypto["mac"])) == 32
    assert unseal_key(document, PASSPHRASE).public == key.public


def test_out_of_bounds_kdf_cost_is_refused_when_sealing(
    key: PrivateKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keystore, "NUMBERS", replace(NUMBERS, keystore_n=1024))
    assert unseal_key(seal_key("dms", key, PASSPHRASE), PASSPHRASE).public == key.public
    for wrong in (512, 1025, 1 << 24):
        monkeypatch.setattr(keystore, "NUMBERS", replace(NUMBERS, keystore_n=wrong))
        with pytest.raises(KeystoreError, match="out of bounds"):
            seal_key("dms", key, PASSPHRASE)


def test_key_round_trips_through_a_private_keystore_file(
    tmp_path: Path, key: PrivateKey, document: dict[str, Any]
) -> None:
    path = tmp_path / "key" / "dms.json"
    keystore.write_keystore(path, document)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    assert path.read_text() == json.dumps(document, indent=2)
    assert list(path.parent.iterdir()) == [path]
    assert unseal_key(keystore.read_keystore(path), PASSPHRASE).public == key.public
    with pytest.raises(KeystoreError, match="mac mismatch"):
        keystore.delete_keystore(path, "wrong")
    keystore.delete_keystore(path, PASSPHRASE)
    with pytest.raises(KeystoreError, match="key not found"):
        keystore.read_keystore(path)


def test_concurrent_key_creation_returns_the_same_key(tmp_path: Path) -> None:
    path = tmp_path / "key" / "user.json"
    with ThreadPoolExecutor(2) as pool:
        found = list(pool.map(lambda _: keystore.load_or_create_key(path, PASSPHRASE), range(2)))
    assert found[0].public == found[1].public == unseal_key(keystore.read_keystore(path), PASSPHRASE).public
    assert [file.name for file in path.parent.iterdir()] == ["user.json"]


def test_keystore_with_low_kdf_cost_and_short_passphrase_still_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cost stands in the file; a short passphrase of an old file still opens it."""
    monkeypatch.setattr(keystore, "PASSPHRASE_MIN", 1)
    key = PrivateKey.generate(KeyType.Secp256k1)
    old = seal_key("old", key, "x", n=1024)
    monkeypatch.setattr(keystore, "NUMBERS", replace(NUMBERS, keystore_n=Numbers().keystore_n))
    assert unseal_key(old, "x").public == key.public


def test_empty_or_weak_passphrase_is_refused(key: PrivateKey, document: dict[str, Any]) -> None:
    for passphrase, code in (("", "passphrase_empty"), ("seven77", "passphrase_short")):
        with pytest.raises(KeystoreError) as caught:
            seal_key("dms", key, passphrase)
        assert caught.value.code == code
    with pytest.raises(KeystoreError) as caught:
        unseal_key(document, "")
    assert caught.value.code == "passphrase_empty"


@pytest.mark.parametrize("name", ["", "a/b", "../dms", "x" * 65, "new\nline", ".hidden"])
def test_key_name_that_is_no_valid_file_name_is_refused(name: str, key: PrivateKey) -> None:
    with pytest.raises(KeystoreError):
        seal_key(name, key, PASSPHRASE)


def test_altered_ciphertext_fails_the_mac_check(document: dict[str, Any]) -> None:
    text = document["crypto"]["ciphertext"]
    document["crypto"]["ciphertext"] = ("0" if text[0] != "0" else "1") + text[1:]
    with pytest.raises(KeystoreError) as caught:
        unseal_key(document, PASSPHRASE)
    assert caught.value.code == "keystore_mac"


@pytest.mark.parametrize(
    ("where", "value"),
    [
        (("version",), 4),
        (("version",), "3"),
        (("version",), True),
        (("crypto",), []),
        (("crypto", "cipher"), "aes-128-ctr"),
        (("crypto", "kdf"), "pbkdf2"),
        (("crypto", "mac"), "00"),
        (("crypto", "mac"), "zz" * 32),
        (("crypto", "ciphertext"), "00" * 5000),
        (("crypto", "cipherparams"), {"iv": "00"}),
        (("crypto", "kdfparams", "n"), 1 << 30),
        (("crypto", "kdfparams", "n"), 262143),
        (("crypto", "kdfparams", "n"), 1),
        (("crypto", "kdfparams", "n"), 1e3),
        (("crypto", "kdfparams", "r"), 1 << 20),
        (("crypto", "kdfparams", "p"), 0),
        (("crypto", "kdfparams", "p"), 16),
        (("crypto", "kdfparams", "dklen"), 1 << 40),
        (("crypto", "kdfparams", "salt"), "00" * 1000),
        (("crypto", "kdfparams", "salt"), None),
    ],
)
def test_malicious_keystore_fields_are_refused_before_key_derivation(
    document: dict[str, Any], monkeypatch: pytest.MonkeyPatch, where: tuple[str, ...], value: object
) -> None:
    def no_work(*_: object) -> bytes:
        pytest.fail("scrypt ran on parameters of a hostile file")

    monkeypatch.setattr(keystore, "_stretch", no_work)
    document["crypto"]["kdfparams"]["n"] = Numbers().keystore_n
    target = document
    for name in where[:-1]:
        target = target[name]
    target[where[-1]] = value
    with pytest.raises(KeystoreError) as caught:
        unseal_key(document, PASSPHRASE)
    assert caught.value.detail


@pytest.mark.parametrize("data", [b"", b"[]", b"{", b"\xff\xfe", b"[" * 10_000, b" " * 20_000])
def test_file_without_a_valid_keystore_is_refused(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "dms.json"
    path.write_bytes(data)
    with pytest.raises(KeystoreError):
        keystore.read_keystore(path)
