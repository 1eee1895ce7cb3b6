"""The keystore file: one private key, encrypted with a passphrase, in the original's variant of Ethereum's v3 layout.

scrypt stretches the passphrase (with 256 MiB of memory at the default cost). A random passphrase needs no stretching,
and gets the lowest cost. AES-256-CTR encrypts the libp2p form of the key. SHA3-256 over the second half of the
stretched key and the ciphertext reveals a wrong passphrase.
"""

import hashlib
import hmac
import json
import secrets
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CTR

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import InvalidKeyError, PrivateKey
from capabilities.rules.atomic_files import PRIVATE, create_private_file, write_atomically
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

VERSION = 3
USER = "user"  # name of the key and context of the person who runs the site; created at their first use
PASSPHRASE_MIN = 8
_N, _R, _P, _LENGTH = 262_144, 8, 1, 64
# A file may come from anywhere, so it can ask for at most twice the memory and time of the default cost.
_N_MIN, _COST_MAX = 1_024, 2 * _N * _R
# 48 random bytes cannot be guessed at any speed, and a site unlocks its key at each start.
RANDOM_N = _N_MIN
_FILE_MAX = 16_384
_CIPHERTEXT_MAX = 1_024
_NAME_MAX = 64


class KeystoreError(Refusal, ValueError):
    """The document is not a valid keystore, or the passphrase does not open it."""

    def __init__(self, code: str, detail: str, hint: str = "") -> None:
        Refusal.__init__(self, code, detail, hint=hint)


def _stretch(passphrase: str, salt: bytes, n: int, r: int, p: int) -> bytes:
    memory = 128 * r * (n + p + 2)
    return hashlib.scrypt(
        passphrase.encode(), salt=salt, n=n, r=r, p=p, dklen=_LENGTH, maxmem=memory + (1 << 20)
    )


def _crypt(key: bytes, iv: bytes, data: bytes) -> bytes:
    stream = Cipher(AES(key), CTR(iv)).encryptor()
    return stream.update(data) + stream.finalize()


def seal_key(name: str, key: PrivateKey, passphrase: str, n: int = 0) -> dict[str, object]:
    """Return the keystore document of `key`; `n` is scrypt's cost, 0 the default one.

    Raises KeystoreError for a passphrase that is too short.
    """
    validate_key_name(name)
    if not passphrase:
        raise KeystoreError(
            "passphrase_empty", "the passphrase is empty", f"Use at least {PASSPHRASE_MIN} characters."
        )
    if len(passphrase) < PASSPHRASE_MIN:
        raise KeystoreError(
            "passphrase_short",
            f"the passphrase has only {len(passphrase)} characters",
            f"Use at least {PASSPHRASE_MIN} characters.",
        )
    salt, iv = secrets.token_bytes(64), secrets.token_bytes(16)
    params = {"n": n or NUMBERS.keystore_n, "r": _R, "p": _P, "dklen": _LENGTH, "salt": salt.hex()}
    stretched = _stretch(
        passphrase, salt, *_parse_scrypt_cost(params)
    )  # refuses a cost with which the file could not be opened
    ciphertext = _crypt(stretched[:32], iv, key.marshal())
    return {
        "id": name,
        "version": VERSION,
        "crypto": {
            "cipher": "aes-256-ctr",
            "ciphertext": ciphertext.hex(),
            "cipherparams": {"iv": iv.hex()},
            "kdf": "scrypt",
            "kdfparams": params,
            "mac": hashlib.sha3_256(stretched[32:] + ciphertext).hexdigest(),
        },
    }


def unseal_key(document: dict[str, object], passphrase: str) -> PrivateKey:
    """Return the key in `document`. Raises KeystoreError if it is malformed or the passphrase is wrong."""
    if not passphrase:
        raise KeystoreError("passphrase_empty", "the passphrase is empty")
    version = _require_field(document, "version", int, "")
    crypto = _require_field(document, "crypto", dict, "")
    if version != VERSION:
        raise KeystoreError(
            "keystore_version", f"the keystore has version {version}, and {VERSION} is needed"
        )
    _expect(crypto, "cipher", "aes-256-ctr")
    _expect(crypto, "kdf", "scrypt")
    params = _require_field(crypto, "kdfparams", dict, "crypto.")
    n, r, p = _parse_scrypt_cost(params)
    salt = _read_hex_field(params, "salt", "crypto.kdfparams.", 8, 256)
    iv = _read_hex_field(
        _require_field(crypto, "cipherparams", dict, "crypto."), "iv", "crypto.cipherparams.", 16, 16
    )
    ciphertext = _read_hex_field(crypto, "ciphertext", "crypto.", 1, _CIPHERTEXT_MAX)
    mac = _read_hex_field(crypto, "mac", "crypto.", 32, 32)
    stretched = _stretch(passphrase, salt, n, r, p)
    if not hmac.compare_digest(hashlib.sha3_256(stretched[32:] + ciphertext).digest(), mac):
        raise KeystoreError(
            "keystore_mac",
            "mac mismatch: the passphrase is wrong, or the file was altered",
            "Check the passphrase, or restore the file from a backup.",
        )
    try:
        return PrivateKey.unmarshal(_crypt(stretched[:32], iv, ciphertext))
    except InvalidKeyError as error:
        raise KeystoreError("keystore_key", f"failed to process key: {error.detail}") from None


def write_keystore(path: Path, document: dict[str, object]) -> None:
    """Write `document` to `path`, as `replace` does."""
    write_private_file(path, json.dumps(document, indent=2))


def write_private_file(path: Path, text: str) -> None:
    """Write `text` to `path`, readable only for the owner. Other processes see either the old file or the new one."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(path, text, mode=PRIVATE, is_durable=True)


def read_keystore(path: Path) -> dict[str, object]:
    """Return the document in the file `path`. Raises KeystoreError if the file is missing or not a JSON object."""
    try:
        with path.open("rb") as file:
            data = file.read(_FILE_MAX + 1)
    except FileNotFoundError:
        raise KeystoreError(
            "key_not_found", f"key not found: {path}", f"{DMS} people key list shows the existing keys"
        ) from None
    if len(data) > _FILE_MAX:
        raise KeystoreError("keystore_size", f"{path} is larger than {_FILE_MAX} bytes")
    try:
        document = json.loads(data)
    except ValueError, RecursionError:
        raise KeystoreError("keystore_json", f"failed to decode key: {path} is not JSON") from None
    if not isinstance(document, dict):
        raise KeystoreError("keystore_json", f"failed to decode key: {path} is not a JSON object")
    return document


def load_or_create_key(path: Path, passphrase: str, n: int = 0) -> PrivateKey:
    """Return the key in the file `path`, and create it, with scrypt's cost `n`, if it is missing.

    Processes that do so at once get one key.
    """
    if not path.exists():
        key = PrivateKey.generate()
        text = json.dumps(seal_key(path.stem, key, passphrase, n), indent=2)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if create_private_file(path, text):
            return key
    return unseal_key(read_keystore(path), passphrase)


def delete_keystore(path: Path, passphrase: str) -> None:
    """Delete the file `path` if `passphrase` opens it."""
    unseal_key(read_keystore(path), passphrase)
    path.unlink()


def validate_key_name(name: str) -> None:
    """Refuse a name that cannot be a key's, because it becomes the name of a file."""
    if not 0 < len(name) <= _NAME_MAX or not name.isprintable() or "/" in name or name.startswith("."):
        raise KeystoreError(
            "key_name",
            f"{name!r} cannot be the name of a key",
            f"Use 1 to {_NAME_MAX} visible characters without a slash, and no dot at the beginning.",
        )


def _require_field(document: dict[str, object], name: str, kind: type, where: str) -> Any:
    value = document.get(name)
    if type(value) is not kind:
        raise KeystoreError("keystore_member", f"{where}{name} is missing or of the wrong type")
    return value


def _expect(crypto: dict[str, object], name: str, wanted: str) -> None:
    if crypto.get(name) != wanted:
        raise KeystoreError("keystore_" + name, f"crypto.{name} is not {wanted}")


def _read_hex_field(
    document: dict[str, object], name: str, where: str, min_bytes: int, max_bytes: int
) -> bytes:
    text = _require_field(document, name, str, where)
    if len(text) > 2 * max_bytes:
        raise KeystoreError("keystore_member", f"{where}{name} is longer than {max_bytes} bytes")
    try:
        data = bytes.fromhex(text)
    except ValueError:
        raise KeystoreError("keystore_member", f"{where}{name} is not hex") from None
    if len(data) < min_bytes:
        raise KeystoreError("keystore_member", f"{where}{name} has {len(data)} bytes, {min_bytes} are needed")
    return data


def _parse_scrypt_cost(params: dict[str, object]) -> tuple[int, int, int]:
    n, r, p, length = (
        _require_field(params, name, int, "crypto.kdfparams.") for name in ("n", "r", "p", "dklen")
    )
    if length != _LENGTH:
        raise KeystoreError("keystore_kdf", f"crypto.kdfparams.dklen is {length}, not {_LENGTH}")
    if n < _N_MIN or n & (n - 1) or not 1 <= r <= 32 or not 1 <= p <= 16 or n * r * p > _COST_MAX:
        raise KeystoreError(
            "keystore_kdf",
            f"crypto.kdfparams n={n} r={r} p={p} are out of bounds",
            f"n must be a power of two from {_N_MIN}, and n*r*p at most {_COST_MAX}.",
        )
    return n, r, p
