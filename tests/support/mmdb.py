"""A database of addresses in MaxMind's DB format, as small as a test needs it: https://maxmind.github.io/MaxMind-DB/"""

import ipaddress
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

RECORD_BITS = 32
MARK = b"\xab\xcd\xefMaxMind.com"
TEXT, DOUBLE, MAP, UINT16, UINT32, UINT64, ARRAY = 2, 3, 7, 5, 6, 9, 11
KINDS = {"node_count": UINT32, "build_epoch": UINT64}


def _head(kind: int, size: int) -> bytes:
    low, more = (size, b"") if size < 29 else (29, bytes([size - 29]))
    return bytes([low, kind - 7]) + more if kind > 7 else bytes([kind << 5 | low]) + more


def encode_value(value: Any, kind: int = UINT16) -> bytes:
    """Return a value as the data section holds it; `kind`: of numbers."""
    if isinstance(value, str):
        return _head(TEXT, len(value.encode())) + value.encode()
    if isinstance(value, Mapping):
        parts = [
            encode_value(key) + encode_value(item, KINDS.get(key, UINT16)) for key, item in value.items()
        ]
        return _head(MAP, len(parts)) + b"".join(parts)
    if isinstance(value, list):
        return _head(ARRAY, len(value)) + b"".join(encode_value(item) for item in value)
    if isinstance(value, float):
        return _head(DOUBLE, 8) + struct.pack(">d", value)
    number = int(value)
    digits = number.to_bytes((number.bit_length() + 7) // 8, "big")
    return _head(kind, len(digits)) + digits


def write_database(path: Path, entries: Mapping[str, Any]) -> Path:
    """Write what is known of each IPv4 network to a file and return it."""
    nodes: list[list[int | None]] = [[None, None]]
    data, leaves = b"", {}
    for text, record in entries.items():
        network = ipaddress.IPv4Network(text)
        bits = f"{int(network.network_address):032b}"[: network.prefixlen]
        at = 0
        for bit in map(int, bits[:-1]):
            following = nodes[at][bit]
            if following is None:
                following = nodes[at][bit] = len(nodes)
                nodes.append([None, None])
            at = following
        leaves[at, int(bits[-1])] = len(data)
        data += encode_value(record)
    count = len(nodes)
    tree = b""
    for index, node in enumerate(nodes):
        for side, following in enumerate(node):
            found = leaves.get((index, side))
            value = count + 16 + found if found is not None else count if following is None else following
            tree += struct.pack(">I", value)
    about = {
        "node_count": count,
        "record_size": RECORD_BITS,
        "ip_version": 4,
        "database_type": "Test",
        "languages": ["en"],
        "binary_format_major_version": 2,
        "binary_format_minor_version": 0,
        "build_epoch": 1_700_000_000,
        "description": {"en": "a test's"},
    }
    path.write_bytes(tree + bytes(16) + data + MARK + encode_value(about))
    return path
