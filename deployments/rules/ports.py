"""A public port that leads to an allocation."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PortBinding:
    """Forwards a port of the host to a port of the execution. `protocol` is tcp or udp.

    `address` is the only host address on which the port listens. Empty means all addresses on which the node opens
    ports.
    """

    public: int
    private: int
    protocol: str = "tcp"
    address: str = ""
