"""Verification of wallet signatures: Ethereum's personal messages and Cardano's COSE_Sign1.

Other programs and devices make these signatures (a Ledger, a browser wallet). This module only verifies them.
"""

import struct

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import (
    Prehashed,
    decode_dss_signature,
    encode_dss_signature,
)
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from nacl.bindings import crypto_sign_open
from nacl.exceptions import CryptoError

ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141  # of secp256k1's group
_DER_MAX = 72
_MASK = (1 << 64) - 1
_RATE = 136
_COSE_MAX = 65_536


def compress_point(key: ec.EllipticCurvePublicKey) -> bytes:
    """Return the compressed form of a point, 33 bytes."""
    return key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)


def compress_encoded_point(raw: bytes) -> bytes:
    """Return the compressed form of a point of secp256k1 in 33 or 65 bytes. Raises ValueError for other bytes."""
    return compress_point(ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), raw))


def is_canonical_signature(signature: bytes) -> bool:
    """Return whether `signature` is strict DER with the lower S, which is its only valid form."""
    if len(signature) > _DER_MAX:
        return False
    try:
        r, s = decode_dss_signature(signature)
    except ValueError:
        return False
    return 0 < r < ORDER and 0 < s <= ORDER // 2 and encode_dss_signature(r, s) == signature


def _compute_round_constants() -> tuple[int, ...]:
    """Compute the constants of Keccak's step iota with the shift register of its specification."""
    constants, register = [], 1
    for _ in range(24):
        word = 0
        for power in range(7):
            if register & 1:
                word |= 1 << ((1 << power) - 1)
            register = register << 1 ^ (0x171 if register & 0x80 else 0)
        constants.append(word)
    return tuple(constants)


def _compute_lane_moves() -> tuple[tuple[int, int, int, int], ...]:
    """Return Keccak's steps rho and pi: for each new lane its source, column, and rotation left and right."""
    offsets, x, y = {(0, 0): 0}, 1, 0
    for step in range(24):
        offsets[x, y] = (step + 1) * (step + 2) // 2 % 64
        x, y = y, (2 * x + 3 * y) % 5
    moves = {}
    for (x, y), offset in offsets.items():
        moves[y + 5 * ((2 * x + 3 * y) % 5)] = (x + 5 * y, x, offset, 64 - offset)
    return tuple(moves[lane] for lane in range(25))


_CONSTANTS = _compute_round_constants()
_MOVES = _compute_lane_moves()
_NEXT = tuple((lane, lane // 5 * 5 + (lane + 1) % 5, lane // 5 * 5 + (lane + 2) % 5) for lane in range(25))


def _permute(a: list[int]) -> list[int]:
    # This is written for speed, because the sender of a token decides how much is hashed.
    for constant in _CONSTANTS:
        v, w, x, y, z = [a[i] ^ a[i + 5] ^ a[i + 10] ^ a[i + 15] ^ a[i + 20] for i in (0, 1, 2, 3, 4)]
        mixed = (
            z ^ (w << 1 & _MASK | w >> 63),
            v ^ (x << 1 & _MASK | x >> 63),
            w ^ (y << 1 & _MASK | y >> 63),
            x ^ (z << 1 & _MASK | z >> 63),
            y ^ (v << 1 & _MASK | v >> 63),
        )
        b = [
            (lane := a[source] ^ mixed[column]) << left & _MASK | lane >> right
            for source, column, left, right in _MOVES
        ]
        a = [b[i] ^ (~b[j] & b[k]) for i, j, k in _NEXT]
        a[0] ^= constant
    return a


def keccak256(data: bytes) -> bytes:
    """Return the Keccak-256 digest with the padding from before SHA-3, which hashlib does not offer."""
    padded = bytearray(data + b"\x01" + bytes(-(len(data) + 1) % _RATE))
    padded[-1] |= 0x80
    lanes = [0] * 25
    for block in struct.iter_unpack("<17Q", padded):
        lanes[:17] = [lane ^ word for lane, word in zip(lanes, block, strict=False)]
        lanes = _permute(lanes)
    return struct.pack("<4Q", *lanes[:4])


def compute_ethereum_address(raw: bytes) -> str:
    """Return the address of the key `raw` (33 bytes). The case of its letters is a checksum (EIP-55)."""
    point = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), raw)
    digits = keccak256(point.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)[1:])[-20:].hex()
    check = keccak256(digits.encode()).hex()
    return "0x" + "".join(d.upper() if c >= "8" else d for d, c in zip(digits, check, strict=False))


def verify_ethereum_signature(key: ec.EllipticCurvePublicKey, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` (DER) is the key's signature of `message` as a personal message."""
    if not is_canonical_signature(signature):
        return False
    digest = keccak256(b"\x19Ethereum Signed Message:\n" + str(len(message)).encode() + message)
    try:
        key.verify(signature, digest, ec.ECDSA(Prehashed(hashes.SHA256())))
    except InvalidSignature:
        return False
    return True


def _read_cbor_head(data: bytes, at: int) -> tuple[int, int, int]:
    """Return the major type, argument and end of a CBOR head. Raises ValueError if it is cut or indefinite."""
    major, info = data[at] >> 5, data[at] & 31
    if info < 24:
        return major, info, at + 1
    size = {24: 1, 25: 2, 26: 4}.get(info)
    if size is None or at + 1 + size > len(data):
        raise ValueError("CBOR head")
    return major, int.from_bytes(data[at + 1 : at + 1 + size], "big"), at + 1 + size


def _skip_cbor_item(data: bytes, at: int, depth: int = 0) -> int:
    """Return the end of the CBOR item at `at`."""
    major, argument, at = _read_cbor_head(data, at)
    if depth > 8:
        raise ValueError("CBOR too deep")
    if major in (2, 3):
        at += argument
    elif major in (4, 5, 6):
        for _ in range(argument * {4: 1, 5: 2}.get(major, 0) + (major == 6)):
            at = _skip_cbor_item(data, at, depth + 1)
    if at > len(data):
        raise ValueError("CBOR cut")
    return at


def _read_cbor_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    major, size, start = _read_cbor_head(data, at)
    if major != 2 or start + size > len(data):
        raise ValueError("CBOR byte string")
    return data[start : start + size], start + size


def _encode_cbor_bytes(data: bytes) -> bytes:
    size = len(data)
    if size < 24:
        return bytes([0x40 | size]) + data
    if size < 256:
        return b"\x58" + bytes([size]) + data
    if size < 65_536:
        return b"\x59" + size.to_bytes(2, "big") + data
    return b"\x5a" + size.to_bytes(4, "big") + data


def verify_cardano_signature(raw: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether `signature`, a COSE_Sign1 array, is a signature of `message` by the Ed25519 key `raw`."""
    if len(signature) > _COSE_MAX:
        return False
    try:
        at = 1 if signature[:1] == b"\xd2" else 0
        if signature[at] != 0x84:
            return False
        protected, at = _read_cbor_bytes(signature, at + 1)
        at = _skip_cbor_item(signature, at)
        at = _skip_cbor_item(signature, at)
        raw_signature, at = _read_cbor_bytes(signature, at)
    except IndexError, ValueError:
        return False
    if at != len(signature) or len(raw_signature) != 64:
        return False
    structure = (
        b"\x84\x6aSignature1"
        + _encode_cbor_bytes(protected)
        + _encode_cbor_bytes(b"")
        + _encode_cbor_bytes(message)
    )
    try:
        crypto_sign_open(raw_signature + structure, raw)
    except CryptoError:
        return False
    return True
