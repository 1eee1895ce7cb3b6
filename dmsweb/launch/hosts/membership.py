"""The file that says that a home belongs to a site with several hosts. Standard library only."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path

from capabilities.rules.atomic_files import create_private_file
from dmsweb.home import Home


@dataclass(frozen=True, slots=True)
class Membership:
    """The settings with which a host leads. A worker node, which only follows the leader, has empty members.

    The other machines reach it at `address`. It listens on `bind` and `port`. `settings` are the site's variables,
    which count where its own environment has none.
    """

    peer_id: str = ""
    address: str = ""
    bind: str = ""
    port: int = 0
    settings: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_host(self) -> bool:
        """Whether this machine may lead."""
        return bool(self.peer_id)


def get_membership_path(home: Home) -> Path:
    """Return the path of the file."""
    return home.path("secrets", "hosts.json")


def read(home: Home) -> Membership | None:
    """Return the membership of a home; None in a site with one host."""
    try:
        return Membership(**json.loads(get_membership_path(home).read_text()))
    except FileNotFoundError, NotADirectoryError:
        return None


def write(home: Home, membership: Membership) -> None:
    """Store the membership, unless the home has one. A running supervisor notices it, and starts its elector."""
    create_private_file(get_membership_path(home), json.dumps(asdict(membership)))


def is_host(home: Home) -> bool:
    """Say whether this is the home of one of several hosts."""
    membership = read(home)
    return membership is not None and membership.is_host
