"""The settings of the libp2p host, and the framing of messages on its streams.

DMS_P2P            on (the default) or off
DMS_P2P_LISTEN     multiaddrs to listen on, with commas; default TCP and QUIC on DMS_P2P_PORT at the site's address
DMS_P2P_ANNOUNCE   multiaddrs that peers are told instead of those
DMS_P2P_BOOTSTRAP  multiaddrs of the first peers, with /p2p/ at their end (also BOOTSTRAP_PEERS)
DMS_P2P_MDNS       on or off: find sites on the local network; by default on, except on loopback
DMS_P2P_SWARM_KEY  the file with the key of a private network; default swarm.key in DMS_HOME/secrets
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from capabilities.rules.refusal import Refusal
from node.peers.rules.multiaddr import multiaddr_check

_OFF = ("off", "0", "no", "false")
_SWARM_KEY = re.compile(r"\A/key/swarm/psk/1\.0\.0/\s+/(base16)/\s+([0-9a-fA-F]{64})\s*\Z")
ANYWHERE = ("0.0.0.0", "::", "")
# Interfaces that lead to containers of this machine, not to other machines.
_INNER = ("docker", "br-", "veth", "virbr", "cni", "podman", "dms-", "tun", "tap")
ADDRESSES_MAX = 6

LENGTH_BYTES = 8
PART_BYTES = 65_536
# A flood of tiny messages in so many bytes holds up other tasks for a few milliseconds at most.
AHEAD_BYTES = 2_048


@dataclass(frozen=True, slots=True)
class HostSettings:
    """The settings of one run of the host.

    `seed`: the seed of the site's Ed25519 key; `psk`: the key of the private network, in hex; `scores`: the file that
    stores the scores of peers.
    """

    seed: bytes
    listen: tuple[str, ...]
    announce: tuple[str, ...] = ()
    bootstrap: tuple[str, ...] = ()
    mdns: bool = False
    psk: str = ""
    scores: Path | None = None


def load_host_settings(
    environ: Mapping[str, str], seed: bytes, *, bind: str, port: int, swarm_key: Path
) -> HostSettings:
    """Return the settings; Refusal names the variable that is wrong. `port`: the default for both transports."""
    psk = read_swarm_key(Path(environ.get("DMS_P2P_SWARM_KEY") or swarm_key))
    listen = parse_multiaddr_variable(environ, "DMS_P2P_LISTEN") or build_default_multiaddrs(bind, port)
    if psk:
        # The key protects only TCP: QUIC has its own encryption and would admit hosts without the key.
        listen = tuple(address for address in listen if "/quic" not in address)
    return HostSettings(
        seed,
        listen,
        parse_multiaddr_variable(environ, "DMS_P2P_ANNOUNCE"),
        parse_multiaddr_variable(environ, "DMS_P2P_BOOTSTRAP")
        or parse_multiaddr_variable(environ, "BOOTSTRAP_PEERS"),
        _is_mdns_enabled(environ.get("DMS_P2P_MDNS", ""), listen),
        psk,
    )


def _is_mdns_enabled(setting: str, listen: Iterable[str]) -> bool:
    """Say whether to look for sites on the local network; by default not when the host listens on loopback alone."""
    if setting.strip():
        return setting.strip().lower() not in _OFF
    return any(not address.startswith(("/ip4/127.", "/ip6/::1/")) for address in listen)


def build_default_multiaddrs(bind: str, port: int) -> tuple[str, ...]:
    """Return the multiaddrs for TCP and QUIC on one port, at the address of the site."""
    try:
        kind = f"ip{ip_address(bind or '0.0.0.0').version}"
    except ValueError:
        kind, bind = "ip4", "0.0.0.0"
    where = f"/{kind}/{bind or '0.0.0.0'}"
    return (f"{where}/tcp/{port}", f"{where}/udp/{port}/quic-v1")


def parse_multiaddr_variable(environ: Mapping[str, str], name: str) -> tuple[str, ...]:
    """Return the multiaddrs in a variable; Refusal names the variable when one of them is wrong."""
    parts = [part.strip() for part in environ.get(name, "").split(",") if part.strip()]
    try:
        return tuple(multiaddr_check(part) for part in parts)
    except Refusal as error:
        raise Refusal(error.code, f"{name}: {error.detail}", hint=error.hint) from None


def read_swarm_key(path: Path) -> str:
    """Return the key of a private network in hex, empty without the file; Refusal when the file holds no such key."""
    try:
        text = path.read_text()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise Refusal("bad_swarm_key", f"{path} cannot be read: {error.strerror}") from None
    match = _SWARM_KEY.match(text)
    if not match:
        raise Refusal(
            "bad_swarm_key",
            f"{path} is not the key of a private network",
            hint="three lines: /key/swarm/psk/1.0.0/, /base16/, and 64 digits of 0-9 and a-f",
        )
    return match.group(2).lower()


def list_announced_addresses(
    listening: Iterable[str], peer_id: str, interfaces: Iterable[tuple[str, str]]
) -> tuple[str, ...]:
    """Return the addresses that peers are told. `interfaces`: name and IP of each interface of this machine.

    A host that listens on all interfaces names those that lead to other machines, or loopback where there are none.
    """
    own = [(name, ip) for name, ip in interfaces if not name.startswith(_INNER)]
    announced: list[str] = []
    for address in listening:
        _, kind, ip, *rest = address.split("/")
        if ip not in ANYWHERE:
            ips = [ip]
        else:
            version = 4 if kind == "ip4" else 6
            usable = [ip_address(own_ip) for _, own_ip in own if ip_address(own_ip).version == version]
            ips = [str(own_ip) for own_ip in usable if not own_ip.is_loopback and not own_ip.is_link_local]
            ips = ips or ["127.0.0.1" if version == 4 else "::1"]
        announced += [f"/{kind}/{own_ip}/{'/'.join(rest)}/p2p/{peer_id}" for own_ip in ips]
    return tuple(dict.fromkeys(announced))[:ADDRESSES_MAX]


class FrameError(ValueError):
    """A message is too large, or its stream ended before it was complete."""


class FrameTooLargeError(FrameError):
    """A message is too large. Unlike a stream that ends early, this is always the sender's fault."""


def prefix_with_length(data: bytes) -> bytes:
    """Return the message with its length in front."""
    return len(data).to_bytes(LENGTH_BYTES, "little") + data


def parse_frame_length(head: bytes, max_bytes: int) -> int:
    """Return the length in `head`; FrameTooLargeError when it is more than `max_bytes`."""
    length = int.from_bytes(head, "little")
    if length > max_bytes:
        raise FrameTooLargeError(f"message too large: {length} bytes, at most {max_bytes}")
    return length


class ReadAhead:
    """Reads more than it is asked for, so that a length and its message need one read.

    A read from a socket is a system call, and libp2p answers each read from a stream with a message about its window.
    """

    def __init__(self, read: Callable[[int], Awaitable[bytes]]) -> None:
        self._read = read
        self._ahead = b""

    async def read(self, max_bytes: int) -> bytes:
        """Return up to `max_bytes` bytes, at once if some have been read ahead; no bytes at the end."""
        if max_bytes and not self._ahead:
            self._ahead = await self._read(max(max_bytes, AHEAD_BYTES))
        data, self._ahead = self._ahead[:max_bytes], self._ahead[max_bytes:]
        return data


async def read_prefixed_frame(read: Callable[[int], Awaitable[bytes]], max_bytes: int) -> bytes | None:
    """Return the next message of a stream, None at its end. `read` returns at most the given number of bytes."""
    head = await _read_exactly(read, LENGTH_BYTES)
    if not head:
        return None
    if len(head) < LENGTH_BYTES:
        raise FrameError("the stream ended within a length")
    length = parse_frame_length(head, max_bytes)
    data = await _read_exactly(read, length)
    if len(data) < length:
        raise FrameError(f"the stream ended after {len(data)} of {length} bytes")
    return data


async def _read_exactly(read: Callable[[int], Awaitable[bytes]], count: int) -> bytes:
    # Memory grows with the bytes that have arrived, not with the length that a sender claims.
    parts = bytearray()
    while len(parts) < count:
        part = await read(min(count - len(parts), PART_BYTES))
        if not part:
            break
        parts += part
    return bytes(parts)
