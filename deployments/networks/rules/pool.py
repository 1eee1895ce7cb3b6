"""The addresses from which a node takes the subnets of its deployments."""

import os
from ipaddress import IPv4Network
from typing import Final

from deployments.ensemble.workload.networks import PRIVATE

VARIABLE: Final = "DMS_PRIVATE_SUBNETS"
DEFAULT: Final = "10.216.0.0/13"
PREFIX: Final = 22  # a bridge takes 1,023 containers


def read_private_pool() -> IPv4Network:
    """Return the range that the node's owner has set aside. ValueError if the variable names none."""
    text = os.environ.get(VARIABLE) or DEFAULT
    try:
        pool = IPv4Network(text)
    except ValueError:
        pool = None
    if pool is None or pool.prefixlen > PREFIX or not any(map(pool.subnet_of, PRIVATE)):
        hint = f"give a private range of IPv4 addresses, at least a /{PREFIX}, such as {DEFAULT}"
        raise ValueError(f"{VARIABLE} is {text[:60]!r}: {hint}")
    return pool
