"""Reads DATABASE_URL, which may name several hosts as libpq does. Standard library only, for the supervisor."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from capabilities.config.numbers import NUMBERS

SCHEMES: Final = ("postgresql", "postgres")
_URL: Final = re.compile(
    r"(?P<scheme>[^:/?#]*):?(?://(?:(?P<login>[^/?#]*)@)?(?P<servers>[^/?#]*))?(?P<name>[^?#]*)\??(?P<query>[^#]*)"
)
_SERVER: Final = re.compile(r"(?:\[(?P<ipv6>[^\]]*)\]|(?P<host>[^:\[\]]*))(?::(?P<port>[0-9]{0,5}))?")
# The text never repeats the address, because a part of the password may stand where the port should.
BAD_PORT: Final = (
    "DATABASE_URL: the port is not a number; in a password / is %2F, # is %23, ? is %3F and @ is %40"
)
# Without these, the server keeps the locks of a lost machine for two hours.
SERVER_KEEPALIVES: Final = " ".join(
    f"-c tcp_{text}"
    for text in ("keepalives_idle=4", "keepalives_interval=2", "keepalives_count=3", "user_timeout=10000")
)


class DatabaseServer(NamedTuple):
    """A host or the folder of a socket, and its port. An empty text stands for libpq's default."""

    host: str
    port: str


@dataclass(frozen=True, slots=True)
class DatabaseAddress:
    """The parts of DATABASE_URL. `options` are those of its query, such as `sslmode`."""

    name: str
    user: str
    password: str
    servers: tuple[DatabaseServer, ...]
    options: Mapping[str, str]

    @classmethod
    def parse(cls, url: str) -> DatabaseAddress:
        """Return the parts of `url`. Raises ValueError."""
        parts = _URL.match(url.strip())
        assert parts is not None  # every part is optional
        if (scheme := parts["scheme"].lower()) not in SCHEMES:
            named = scheme if "://" in url else ""
            raise ValueError(f"DATABASE_URL: {named!r} is not supported; give postgresql://user:pw@host/name")
        user, _, password = (parts["login"] or "").partition(":")
        options = dict(parse_qsl(parts["query"]))
        servers = _parse_url_servers(parts["servers"] or "", options.pop("host", ""), options.pop("port", ""))
        return cls(unquote(parts["name"].lstrip("/")), unquote(user), unquote(password), servers, options)

    @property
    def has_several_servers(self) -> bool:
        """Whether it names several servers, of which one is the primary."""
        return len(self.servers) > 1

    def build_default_options(self) -> dict[str, str]:
        """Return the options with which a silent server counts as lost in seconds, and not in the kernel's minutes."""
        silent_s = int(NUMBERS.database_silent_s)
        probe_s = str(max(1, silent_s // 3))
        options = {
            "connect_timeout": str(silent_s),
            "tcp_user_timeout": str(silent_s * 1000),
            "keepalives_idle": probe_s,
            "keepalives_interval": probe_s,
            "keepalives_count": "2",
        }
        if self.has_several_servers:
            options |= {
                "target_session_attrs": "read-write",
                # This time counts for each server of the list.
                "connect_timeout": str(int(NUMBERS.database_next_server_s)),
                "options": SERVER_KEEPALIVES,
            }
        return options

    def build_libpq_parameters(self) -> dict[str, str]:
        """Return all parameters of a connection, for a client other than Django."""
        parts = {
            "dbname": self.name,
            "user": self.user,
            "password": self.password,
            **format_libpq_servers(self.servers),
        }
        return {
            **self.build_default_options(),
            **self.options,
            **{name: text for name, text in parts.items() if text},
        }


def format_libpq_servers(servers: tuple[DatabaseServer, ...]) -> dict[str, str]:
    """Return libpq's parameters `host` and `port` for these servers."""
    hosts, ports = zip(*servers, strict=True)
    return {"host": ",".join(hosts), "port": ",".join(ports) if any(ports) else ""}


def parse_libpq_servers(hosts: str, ports: str) -> tuple[DatabaseServer, ...]:
    """Return the servers in libpq's parameters `host` and `port`. A single port counts for all hosts."""
    names, numbers = hosts.split(","), ports.split(",")
    if len(numbers) not in (1, len(names)):
        raise ValueError(
            f"DATABASE_URL names {len(numbers)} ports for {len(names)} hosts; give one, or one for each"
        )
    return tuple(
        map(DatabaseServer, names, numbers * len(names) if len(numbers) == 1 else numbers, strict=True)
    )


def _parse_url_servers(text: str, other_hosts: str, other_ports: str) -> tuple[DatabaseServer, ...]:
    """Return the servers before the path. The query's `host` and `port` count where those are missing."""
    hosts, ports = [], []
    for part in text.split(","):
        server = _SERVER.fullmatch(part)
        if server is None or int(server["port"] or 0) > 65535:
            raise ValueError(BAD_PORT)
        hosts.append(unquote(server["ipv6"] or server["host"] or ""))
        ports.append(server["port"] or "")
    if not any(ports[:-1]):
        ports = ports[-1:]  # release 0.3 gave the port after the last host to all of them
    return parse_libpq_servers(",".join(hosts) or other_hosts, ",".join(ports) or other_ports)
