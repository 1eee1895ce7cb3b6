"""The helper process that hashes and checks passwords, one after the other.

It loads only argon2 and the standard library. `hasher.py` starts it with two arguments: the seconds without work after
which it ends, and its nice value. It reads one JSON object a line, `{"secret", "encoded"}` to check or `{"secret",
"salt", "passes", "memory_kib"}` to hash, and answers each with one line.
"""

import json
import os
import select
import sys
from typing import Any

from argon2.exceptions import VerificationError
from argon2.low_level import Type, hash_secret, verify_secret

HASH_BYTES = 32


def hash_or_verify(request: dict[str, Any]) -> object:
    """Hash a secret, or say whether it matches a hash."""
    secret = request["secret"].encode()
    if "encoded" not in request:
        digest = hash_secret(
            secret,
            request["salt"].encode(),
            time_cost=request["passes"],
            memory_cost=request["memory_kib"],
            parallelism=1,
            hash_len=HASH_BYTES,
            type=Type.ID,
        )
        return digest.decode("ascii")
    try:
        return verify_secret(request["encoded"].encode(), secret, Type.ID)
    except VerificationError:
        return False


def main(idle_s: float, nice: int) -> None:
    """Answer requests until the input ends or none arrives for `idle_s`."""
    os.nice(nice)
    lines = sys.stdin.buffer
    while select.select([lines], [], [], idle_s)[0]:
        line = lines.readline()
        if not line:
            return
        os.write(1, json.dumps(hash_or_verify(json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    main(float(sys.argv[1]), int(sys.argv[2]))
