"""The PostgreSQL and the Redis that all nodes of a site share, and the checks of their addresses.

Standard library only. A worker node stores both addresses in its home, in a file that only its owner can read.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from capabilities.rules import hosts
from capabilities.rules.atomic_files import create_private_file
from dmsweb.database.address import SCHEMES, DatabaseAddress
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import pins
from dmsweb.launch.hosts import membership

DATABASE_HINT = "DATABASE_URL=postgresql://USER:PASSWORD@HOST:5432/NAME"
BROKER_HINT = (
    "REDIS_URL=redis://:PASSWORD@HOST:6379/0, or DMS_BROKER_LISTEN=ADDRESS:PORT for a Redis of the site's own"
)


@dataclass(frozen=True, slots=True)
class SharedAddresses:
    """The addresses of the site's database and broker, and the DID of its host node (empty while unknown)."""

    database_url: str
    redis_url: str
    host_did: str = ""

    def list_problems(self) -> list[tuple[str, str]]:
        """Return why other machines cannot use the addresses, as pairs of a reason and the setting that helps."""
        problems = []
        if problem := describe_database_problem(self.database_url):
            problems.append((problem, DATABASE_HINT))
        if problem := describe_broker_problem(self.redis_url):
            problems.append((problem, BROKER_HINT))
        return problems

    def list_loopback_variables(self) -> list[str]:
        """Return the names of the variables with a loopback address."""
        hosts_by_variable = {
            "DATABASE_URL": parse_database_hosts(self.database_url),
            "REDIS_URL": [urlsplit(self.redis_url).hostname or ""],
        }
        return [
            name
            for name, host_names in hosts_by_variable.items()
            if any(hosts.is_loopback_host(host) for host in host_names)
        ]

    def to_environment(self) -> dict[str, str]:
        """Return the environment variables for the processes of a worker node."""
        return {"DATABASE_URL": self.database_url, "REDIS_URL": self.redis_url, "DMS_HOST_DID": self.host_did}


def parse_database_hosts(url: str) -> list[str]:
    """Return the hosts of a database's address; none if it is not that of a PostgreSQL."""
    try:
        return [server.host for server in DatabaseAddress.parse(url).servers]
    except ValueError:
        return []


def describe_database_problem(url: str) -> str:
    """Return why other machines cannot use the database at `url`, or an empty text."""
    if not url:
        return "the database is SQLite, in the home of one machine"
    scheme, colon, _ = url.partition(":")
    if scheme not in SCHEMES:
        return f"DATABASE_URL names {scheme if colon else 'nothing'}, but only PostgreSQL can be shared"
    try:
        servers = DatabaseAddress.parse(url).servers
    except ValueError as error:
        return str(error)
    if not all(server.host and not server.host.startswith("/") for server in servers):
        return "DATABASE_URL names a socket of one machine"
    return ""


def describe_broker_problem(url: str) -> str:
    """Return why other machines cannot use the broker at `url`, or an empty text."""
    parts = urlsplit(url)
    if not url or parts.scheme not in ("redis", "rediss") or not parts.hostname:
        return "the broker is a Redis on a private socket of one machine"
    if not parts.password:
        return "REDIS_URL has no password: everybody who can reach it could run commands here"
    return ""


def replace_broker_address(url: str, address: str) -> str:
    """Return the URL of a broker with another HOST:PORT."""
    parts = urlsplit(url)
    return parts._replace(netloc=f"{parts.netloc.rpartition('@')[0]}@{address}").geturl()


def _get_path(home: Home) -> Path:
    return home.path("secrets", "worker.json")


def save_addresses(home: Home, addresses: SharedAddresses) -> None:
    """Store the addresses that this worker node got, in place of earlier ones."""
    document = {
        "database_url": addresses.database_url,
        "redis_url": addresses.redis_url,
        "host_did": addresses.host_did,
    }
    _get_path(home).unlink(missing_ok=True)
    create_private_file(_get_path(home), json.dumps(document))


def load_addresses(home: Home) -> SharedAddresses | None:
    """Return the stored addresses, or None if there are none."""
    try:
        return SharedAddresses(**json.loads(_get_path(home).read_text()))
    except FileNotFoundError:
        return None


def load_unset_variables(home: Home) -> dict[str, str]:
    """Return the variables for the stored addresses, except those that the environment sets."""
    if membership.is_host(home):
        return load_unset_host_variables(home)
    addresses = load_addresses(home)
    return _filter_unset(addresses.to_environment()) if addresses else {}


def load_unset_host_variables(home: Home) -> dict[str, str]:
    """Return the site's variables that a host got when it joined, except those that the environment sets."""
    own = membership.read(home)
    return _filter_unset(own.settings) if own else {}


def _filter_unset(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in variables.items() if not env_text(name)}


def has_several_database_hosts(home: Home) -> bool:
    """Say whether this machine's address of the database has several servers."""
    return (
        len(parse_database_hosts(load_unset_variables(home).get("DATABASE_URL") or env_text("DATABASE_URL")))
        > 1
    )


def delete_addresses(home: Home) -> None:
    """Delete the stored addresses and certificates after this node has left the site."""
    pins.replace_pins(home, {})
    membership.get_membership_path(home).unlink(missing_ok=True)
    _get_path(home).unlink(missing_ok=True)
