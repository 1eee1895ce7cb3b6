"""Creates a restic repository whose key is quick to open.

`restic init` tunes scrypt to half a second of processor time, which each later command of restic pays again. The
files follow "References" in restic's manual.
"""

import hashlib
import json
import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

CHUNKER_POLYNOMIAL = "3da3358b4dc173"


def create_repository(folder: Path, password: str) -> None:
    """Write an empty repository into a folder."""
    for name in ("data", "index", "keys", "locks", "snapshots"):
        (folder / name).mkdir(parents=True)
    master_key, salt = os.urandom(64), os.urandom(64)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": CHUNKER_POLYNOMIAL}
    (folder / "config").write_bytes(_encrypt(config, master_key))

    master_document = {
        "encrypt": _encode(master_key[:32]),
        "mac": {"k": _encode(master_key[32:48]), "r": _encode(master_key[48:])},
    }
    user_key = hashlib.scrypt(password.encode(), salt=salt, n=16, r=1, p=1)
    sealed = _encode(_encrypt(master_document, user_key))
    key_file = json.dumps({"kdf": "scrypt", "N": 16, "r": 1, "p": 1, "salt": _encode(salt), "data": sealed})
    (folder / "keys" / hashlib.sha256(key_file.encode()).hexdigest()).write_text(key_file)


def _encrypt(document: object, key: bytes) -> bytes:
    """Return the nonce, the text in AES-256-CTR, and its Poly1305-AES tag."""
    nonce = os.urandom(16)
    text = (
        Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(json.dumps(document).encode())
    )
    pad = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    return nonce + text + Poly1305.generate_tag(key[48:] + pad, text)


def _encode(data: bytes) -> str:
    return b64encode(data).decode()
