"""Private keys: each process keeps the node's key in memory, and the database holds users' keys in sealed form.

The supervisor unlocks the keystore once and passes the key to each child through an inherited pipe (DMS_KEYS_FD), so
that scrypt takes its 256 MiB only once per start. A command beside a running site lets the site sign
(`capabilities.key.rules.agent`). Without a running site, or if it needs the key itself, it unlocks the keystore.

The key `dms` speaks for the site, or on a worker node for that node. A host that has joined has the site's key under
that name, and the key of its own node beside it.
"""

import hashlib
import json
import os
import threading
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from django.conf import settings

from capabilities.key.rules import agent, keystore
from capabilities.key.rules.keys import PrivateKey, Signer
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal

KEY_NAME = "dms"
OWN_NAME = "node"
OWN_FILE = ("secrets", "node-key.json")
NONCE_BYTES = 12
# The purpose of the sealed bytes. A value that was sealed for another purpose cannot be unsealed with this one.
PURPOSE = b"dms:identity-key:1"

_lock = threading.Lock()
_unlocked_keys: dict[str, PrivateKey] = {}


def get_keystore_path(name: str = KEY_NAME) -> Path:
    """Return the path of the keystore file `name`."""
    path: Path = settings.DMS_HOME.path("key", f"{name}.json")
    return path


def read_keystore_passphrase() -> str:
    """Return the keystore's passphrase: DMS_PASSPHRASE, or the one that was created at the first start."""
    text: str = settings.DMS_HOME.get_passphrase()
    return text


def choose_scrypt_cost() -> int:
    """Return scrypt's cost for a new keystore file: the default one, unless the passphrase is random."""
    return 0 if os.environ.get("DMS_PASSPHRASE") else keystore.RANDOM_N


def node_key() -> PrivateKey:
    """Return the node's private key, unlocked once per process."""
    with _lock:
        key = _find_unlocked_node_key()
        if key is None:
            _require_node_key_file()
            key = _unlocked_keys[KEY_NAME] = keystore.unseal_key(
                keystore.read_keystore(get_keystore_path()), read_keystore_passphrase()
            )
        return key


def get_own_key_path() -> Path:
    """Return the path of the key that a host which has joined has for its own node."""
    path: Path = settings.DMS_HOME.path(*OWN_FILE)
    return path


def load_own_key() -> PrivateKey:
    """Return the key of this machine's node. It differs from `node_key` only on a host that has joined."""
    key = node_key()
    with _lock:
        if OWN_NAME not in _unlocked_keys and get_own_key_path().exists():
            _unlocked_keys[OWN_NAME] = keystore.unseal_key(
                keystore.read_keystore(get_own_key_path()), read_keystore_passphrase()
            )
        return _unlocked_keys.get(OWN_NAME, key)


def export_keys_for_children() -> dict[str, str]:
    """Return the keys that the supervisor passes to its children, in libp2p's format as hex."""
    return {KEY_NAME: node_key().marshal().hex(), OWN_NAME: load_own_key().marshal().hex()}


def load_node_signer() -> Signer:
    """Return the signer of the node: its key if this process has it, else the running site."""
    with _lock:
        key = _find_unlocked_node_key()
        if key is not None:
            return key
        _require_node_key_file()
        loaded_signer = load_signer(KEY_NAME)
        if isinstance(loaded_signer, PrivateKey):
            _unlocked_keys[KEY_NAME] = loaded_signer
        return loaded_signer


def load_signer(name: str) -> Signer:
    """Return the signer for the key `name` of the keystore. Raises KeystoreError."""
    return agent.open_agent_signer(
        settings.DMS_HOME.get_socket_path, get_keystore_path(name), read_keystore_passphrase()
    )


def cache_node_key(key: PrivateKey) -> None:
    """Keep the node's key in this process after it was created or unlocked."""
    with _lock:
        _unlocked_keys[KEY_NAME] = key


def clear_key_cache() -> None:
    """Drop the key from this process. The next use unlocks it again."""
    with _lock:
        _unlocked_keys.clear()


def seal_secret(secret: bytes, purpose: bytes = PURPOSE) -> bytes:
    """Return `secret` encrypted under the site's key (AES-256-GCM, nonce first)."""
    nonce = os.urandom(NONCE_BYTES)
    return nonce + AESGCM(_derive_site_key()).encrypt(nonce, secret, purpose)


def unseal_secret(sealed: bytes, purpose: bytes = PURPOSE) -> bytes:
    """Return the secret that `seal_secret` sealed. Raises Refusal if another site's key sealed it."""
    try:
        return AESGCM(_derive_site_key()).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], purpose)
    except InvalidTag, ValueError:
        raise Refusal(
            "key_not_readable",
            "a secret in the database was sealed with another site key than the one in secrets/site",
            status=500,
            hint="restore secrets/site together with the database that it belongs to",
        ) from None


def _derive_site_key() -> bytes:
    text: str = settings.DMS_HOME.get_or_create_secret("site")
    return hashlib.sha256(text.encode()).digest()


def _find_unlocked_node_key() -> PrivateKey | None:
    """Return the node's key if this process keeps it or got it through the pipe."""
    if descriptor := "" if KEY_NAME in _unlocked_keys else os.environ.pop("DMS_KEYS_FD", ""):
        with os.fdopen(int(descriptor), "rb") as pipe:
            document = json.loads(pipe.read())
        _unlocked_keys.update(
            {name: PrivateKey.unmarshal(bytes.fromhex(text)) for name, text in document.items()}
        )
    return _unlocked_keys.get(KEY_NAME)


def _require_node_key_file() -> None:
    path = get_keystore_path()
    if not path.exists():
        raise Refusal(
            "key_not_found",
            f"there is no node key at {path}",
            status=503,
            hint=f"start the site once with `{DMS} up`, which creates it",
        )
