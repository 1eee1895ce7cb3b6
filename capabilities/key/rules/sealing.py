"""Bytes that only the holder of one key can read: libsodium's sealed boxes, for the X25519 key of an Ed25519 key."""

from nacl.bindings import (
    crypto_box_seal,
    crypto_box_seal_open,
    crypto_sign_ed25519_pk_to_curve25519,
    crypto_sign_ed25519_sk_to_curve25519,
)
from nacl.exceptions import CryptoError

from capabilities.key.rules.keys import InvalidKeyError, KeyType, PrivateKey, PublicKey


def encrypt_for_key(reader: PublicKey, data: bytes) -> bytes:
    """Return `data` encrypted for the holder of a key. Raises InvalidKeyError if it is no Ed25519 key."""
    if reader.type is not KeyType.Ed25519:
        raise InvalidKeyError(f"nothing can be sealed for a {reader.type.name} key", "Use an Ed25519 key.")
    return crypto_box_seal(data, crypto_sign_ed25519_pk_to_curve25519(reader.raw))


def decrypt_sealed_box(reader: PrivateKey, sealed: bytes) -> bytes:
    """Return what was sealed for this key. Raises InvalidKeyError if it was sealed for another one, or altered."""
    try:
        secret = crypto_sign_ed25519_sk_to_curve25519(reader.seed() + reader.public.raw)
        public = crypto_sign_ed25519_pk_to_curve25519(reader.public.raw)
        return crypto_box_seal_open(sealed, public, secret)
    except CryptoError, ValueError, TypeError:
        raise InvalidKeyError("the bytes were sealed for another key") from None
