"""The node of this process, and the encrypted answer that a new worker node receives.

The new machine makes a key for this single use and sends its public half in a message that is signed with the key of
the invitation. The site encrypts the answer for that key and one of its own (X25519, HKDF-SHA256, AES-256-GCM) and
signs it. So no message and no link has the secret in the clear.
"""

import json
import os
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from capabilities.rules.refusal import Refusal
from node.hosts.rules import get_own_leader_term

# `./dms worker` sets it for its processes: the DID of the host node, whose key is not on this machine.
HOST_VARIABLE = "DMS_HOST_DID"


def is_on_worker_node() -> bool:
    """Say whether this process belongs to a worker node, or to a host that does not lead."""
    return bool(os.environ.get(HOST_VARIABLE))


def is_fenced() -> bool:
    """Say whether the site may go on without this process' node, and run its work elsewhere."""
    return is_on_worker_node() or bool(get_own_leader_term())


def is_local_node(node_id: object) -> bool:
    """Say whether this process runs on the node's machine. Without DMS_NODE_ID there is only one machine."""
    own = os.environ.get("DMS_NODE_ID", "")
    return not own or own == str(node_id)


PURPOSE = b"dms:worker-invitation:1"
NONCE_BYTES = 12


def generate_exchange_key() -> X25519PrivateKey:
    """Return a new key for a single use."""
    return X25519PrivateKey.generate()


def format_public_key_hex(key: X25519PrivateKey) -> str:
    """Return the public half of a key in hex."""
    return key.public_key().public_bytes_raw().hex()


def seal_worker_credentials(document: dict[str, Any], peer_key: str, holder: str) -> dict[str, str]:
    """Return `document` encrypted for the public key `peer_key` (hex), bound to the invitation's `holder`."""
    own = generate_exchange_key()
    nonce = os.urandom(NONCE_BYTES)
    sealed = AESGCM(_derive_shared_key(own, peer_key)).encrypt(
        nonce, json.dumps(document).encode(), holder.encode()
    )
    return {"Key": format_public_key_hex(own), "Sealed": (nonce + sealed).hex()}


def unseal_worker_credentials(response: dict[str, Any], own: X25519PrivateKey, holder: str) -> dict[str, Any]:
    """Return the document that `seal` encrypted for `own`. Raise Refusal when it is for another key, or was
    altered."""
    try:
        sealed = bytes.fromhex(str(response["Sealed"]))
        opened = AESGCM(_derive_shared_key(own, str(response["Key"]))).decrypt(
            sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], holder.encode()
        )
        document: dict[str, Any] = json.loads(opened)
    except KeyError, ValueError, InvalidTag:
        raise Refusal("bad_answer", "this machine's key cannot decrypt the answer of the site") from None
    return document


def _derive_shared_key(own: X25519PrivateKey, peer_key: str) -> bytes:
    try:
        shared = own.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(peer_key)))
    except ValueError:
        raise Refusal("bad_key", "the key is not an X25519 public key in hex", hint="64 hex digits") from None
    return HKDF(algorithm=SHA256(), length=32, salt=None, info=PURPOSE).derive(shared)
