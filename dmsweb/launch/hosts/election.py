"""The supervisor's side of the elector: it knows whether this machine leads, follows, or has to wait.

Standard library only.
"""

import json
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dmsweb.env import env_text, is_tls_self_signed
from dmsweb.home import Home
from dmsweb.launch.broker import read_broker_listen_address
from dmsweb.launch.hosts.membership import Membership
from dmsweb.launch.listen import build_local_site_url
from dmsweb.launch.processes.child import ProcessRecipe, SupervisedProcess
from node.hosts.rules import read_boot_clock_s

SOCKET_VARIABLE: Final = "DMS_ELECTOR_FD"
WILDCARDS: Final = ("0.0.0.0", "::")
MESSAGE_MAX: Final = 8192


@dataclass(frozen=True, slots=True)
class ElectionOutcome:
    """The result of one look at the lease.

    This host leads in `term` until `until_s`, or another one leads at `leader_url`, or the lead is `vacant`. With only
    `trouble`, nothing new is known. `one_host` tells a worker node that its site has no lease any more.
    """

    term: int = 0
    until_s: float = 0.0
    hands_over: bool = False
    leader_url: str = ""
    leader_broker: str = ""
    vacant: bool = False
    one_host: bool = False
    trouble: str = ""


@dataclass(frozen=True, slots=True)
class LeaderStatus:
    """This machine acts for the site."""

    term: int


@dataclass(frozen=True, slots=True)
class FollowerStatus:
    """This machine is a worker node of the leader at `url`. `broker` is empty if the site's Redis does not move."""

    url: str
    broker: str


class Election:
    """The elector of a machine, and its newest outcome."""

    def __init__(self, home: Home, membership: Membership, environment: Mapping[str, str]) -> None:
        self.membership = membership
        self.trouble = ""
        self._outcome = ElectionOutcome()
        self._reader, self._writer = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._reader.setblocking(False)
        own = [
            f"--peer-id={membership.peer_id}",
            f"--url={build_leader_url(membership)}",
            f"--broker={_format_broker_address(membership)}",
        ]
        command = [
            sys.executable,
            "-P",
            "-m",
            "dmsweb.launch.hosts.elector",
            *(own if membership.is_host else ()),
        ]
        descriptors = {SOCKET_VARIABLE: self._writer.fileno()}
        log = home.path("log", "elector.log")
        self.elector = SupervisedProcess(
            ProcessRecipe("elector", command, environment, log, descriptors=descriptors)
        )

    def fileno(self) -> int:
        """Return the socket that is readable when there is a new outcome."""
        return self._reader.fileno()

    @property
    def hands_over(self) -> bool:
        """Whether this host is asked to let another one lead, and may still act meanwhile."""
        return self._outcome.hands_over and read_boot_clock_s() < self._outcome.until_s

    @property
    def one_host(self) -> bool:
        """Whether the site of this worker node has a single host again, as it has after a restore."""
        return self._outcome.one_host

    def poll_status(self) -> LeaderStatus | FollowerStatus | None:
        """Read the elector's news, and return what this machine may be now."""
        with suppress(BlockingIOError):
            while True:
                outcome = ElectionOutcome(**json.loads(self._reader.recv(MESSAGE_MAX)))
                self.trouble = outcome.trouble
                if outcome.vacant or not outcome.trouble:
                    self._outcome = outcome
        newest = self._outcome
        if newest.term:
            return (
                LeaderStatus(newest.term)
                if read_boot_clock_s() < newest.until_s and not newest.hands_over
                else None
            )
        return FollowerStatus(newest.leader_url, newest.leader_broker) if newest.leader_url else None

    def discard_outcomes(self) -> None:
        """Drop all outcomes so far, so that the next role follows from a new look."""
        self.poll_status()
        self._outcome = ElectionOutcome()


def build_leader_url(membership: Membership) -> str:
    """Return the address at which the other machines reach the site while this host leads."""
    host = membership.address if membership.bind in WILDCARDS else membership.bind
    direct = build_local_site_url(host, membership.port, "https" if is_tls_self_signed() else "http")
    # A host that listens on its loopback is behind a proxy.
    return direct if host == membership.address else env_text("DMS_PUBLIC_URL").rstrip("/") or direct


def _format_broker_address(membership: Membership) -> str:
    """Return HOST:PORT of this host's own Redis; empty if the site uses another one."""
    if (
        os.environ.get("REDIS_URL")
        or os.environ.get("REDIS_URL_FILE")
        or (at := read_broker_listen_address()) is None
    ):
        return ""
    host = membership.address if at[0] in WILDCARDS else at[0]
    return f"[{host}]:{at[1]}" if ":" in host else f"{host}:{at[1]}"
