"""DIDs of the method did:key, which contain a public key: conversion between the DID and the key."""

from functools import lru_cache

from capabilities.key.rules.base58 import b58decode, b58encode
from capabilities.key.rules.keys import InvalidKeyError, KeyType, PublicKey, encode_varint
from capabilities.rules.refusal import Refusal

_CODECS = {KeyType.Ed25519: 0xED, KeyType.Secp256k1: 0xE7, KeyType.Eth: 0xEF01, KeyType.Cardano: 0xEF02}
_HEADS = {kind: encode_varint(codec) for kind, codec in _CODECS.items()}
_PREFIX = "did:key:z"
_TEXT_MAX = 160


class InvalidDidError(Refusal, ValueError):
    """The text is not a DID, or not one that contains a known key; `detail` says why."""

    def __init__(self, detail: str, hint: str = "") -> None:
        Refusal.__init__(self, "invalid_did", detail, hint=hint)


@lru_cache(maxsize=4096)
def encode_did_key(public: PublicKey) -> str:
    """Return the did:key of `public`."""
    return _PREFIX + b58encode(_HEADS[public.type] + public.raw)


@lru_cache(maxsize=4096)
def decode_did_key(did: str) -> PublicKey:
    """Return the key in a did:key. Raises InvalidDidError for any other text."""
    validate_did(did)
    if not did.startswith(_PREFIX):
        raise InvalidDidError(
            f"{did[:_TEXT_MAX]} does not carry its key", "Use did:key in base58btc (did:key:z...)."
        )
    try:
        data = b58decode(did.removeprefix(_PREFIX))
    except ValueError as error:
        raise InvalidDidError(f"invalid DID: {error}") from None
    for kind, head in _HEADS.items():
        if data.startswith(head):
            try:
                return PublicKey(kind, data[len(head) :])
            except InvalidKeyError as fault:
                raise InvalidDidError(f"invalid DID: {fault.detail}") from None
    raise InvalidDidError("invalid key type", "Use an Ed25519, secp256k1, Ethereum or Cardano key.")


@lru_cache(maxsize=4096)
def validate_did(did: str) -> str:
    """Return `did` if it is empty or has three non-empty parts. Raises InvalidDidError otherwise."""
    if did:
        if len(did) > _TEXT_MAX:
            raise InvalidDidError(f"invalid DID: {len(did)} characters, {_TEXT_MAX} are allowed")
        parts = did.split(":")
        if len(parts) != 3 or not all(parts) or parts[0] != "did":
            raise InvalidDidError("invalid DID", "Use did:<method>:<id>, for example did:key:z6Mk...")
    return did
