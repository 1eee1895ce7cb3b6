"""A program that runs in the network namespace of a container, and changes or reads it through netlink.

It runs on the standard library alone, in an image without packages: the node needs neither `nft` nor `ip`. Its argument
is a JSON list of steps, each the name of a function in `STEPS` with its arguments. The numbers are those of the
kernel's `nf_tables.h`, `nfnetlink_conntrack.h`, `rtnetlink.h` and `inet_diag.h`.
"""

import json
import os
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

ROUTE, SOCK_DIAG, NETFILTER = 0, 4, 12
REQUEST, ACK, REPLACE, DUMP, CREATE, APPEND = 1, 4, 0x100, 0x300, 0x400, 0x800
ERROR, DONE, NESTED = 2, 3, 0x8000
BATCH_BEGIN, BATCH_END, TABLES, TRACKING = 16, 17, 10, 1
NEW_TABLE, DELETE_TABLE, NEW_CHAIN, NEW_RULE, NEW_SET = 0, 2, 3, 6, 9
PREROUTING, INPUT, OUTPUT, POSTROUTING = 0, 1, 3, 4
DNS_PORT = struct.pack("!H", 53)
ESTABLISHED, CLOSE_WAIT, LISTEN = 1, 8, 10
# Members of `struct tcp_info`: unacked, last_data_sent, last_data_recv, notsent_bytes, data_segs_in and data_segs_out.
TCP_INFO = struct.Struct("24xI16xI4xI88xI4xII")
DROP, ACCEPT = 0, 1
POLL_S = 0.05

Message = tuple[int, int, bytes]  # type, flags, body


def _attribute(kind: int, value: bytes | str | int) -> bytes:
    if isinstance(value, int):
        value = struct.pack("!I", value)
    data = value.encode() + b"\0" if isinstance(value, str) else value
    return struct.pack("HH", len(data) + 4, kind) + data + b"\0" * (-len(data) % 4)


def _nested(kind: int, *parts: bytes) -> bytes:
    return _attribute(kind | NESTED, b"".join(parts))


def _numbered(*values: bytes | str | int) -> bytes:
    """Return the attributes 1, 2 and so on."""
    return b"".join(_attribute(kind, value) for kind, value in enumerate(values, 1))


def _parse_attributes(data: bytes) -> dict[int, bytes]:
    attributes = {}
    while len(data) >= 4:
        size, kind = struct.unpack_from("HH", data)
        attributes[kind & ~NESTED], data = data[4:size], data[max(4, size + -size % 4) :]
    return attributes


def _send_netlink(protocol: int, messages: Sequence[Message]) -> list[bytes]:
    """Send messages, of which one has the flag ACK or DUMP, and return the answers. OSError if one is refused."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as link:
        link.settimeout(5)
        heads = (
            struct.pack("IHHII", len(body) + 16, kind, flags | REQUEST, 1, 0)
            for kind, flags, body in messages
        )
        link.send(b"".join(head + body for head, (_, _, body) in zip(heads, messages, strict=True)))
        responses: list[bytes] = []
        while True:
            data = link.recv(1 << 16)
            while data:
                size, kind = struct.unpack_from("IH", data)
                if kind in (ERROR, DONE):
                    if code := -struct.unpack_from("i", data, 16)[0]:
                        raise OSError(code, os.strerror(code))
                    return responses
                responses.append(data[16:size])
                data = data[size + -size % 4 :]


def _netfilter(system: int, kind: int, flags: int, *parts: bytes) -> Message:
    return system << 8 | kind, flags, struct.pack("!BBH", socket.AF_INET, 0, 0) + b"".join(parts)


def _load(table: str, *messages: Message) -> None:
    """Replace a table in one transaction, so that no packet finds it empty."""
    name, border = _attribute(1, table), struct.pack("!BBH", 0, 0, TABLES)
    anew = [_netfilter(TABLES, kind, 0, name) for kind in (NEW_TABLE, DELETE_TABLE, NEW_TABLE)]
    others = [*anew, *messages]
    kind, flags, body = others.pop()
    _send_netlink(
        NETFILTER, [(BATCH_BEGIN, 0, border), *others, (kind, flags | ACK, body), (BATCH_END, 0, border)]
    )


def _chain(table: str, kind: str, hook: int, priority: int, *rules: bytes) -> Iterator[Message]:
    name, place = f"hook{hook}", _nested(4, _numbered(hook, struct.pack("!i", priority)))
    yield _netfilter(
        TABLES, NEW_CHAIN, CREATE, _attribute(1, table), _attribute(3, name), place, _attribute(7, kind)
    )
    for rule in rules:
        yield _netfilter(TABLES, NEW_RULE, CREATE | APPEND, _numbered(table, name), _nested(4, rule))


def _step(name: str, *parts: bytes) -> bytes:
    """Return one expression of a rule. Each works on register 1."""
    return _nested(1, _attribute(1, name), _nested(2, *parts))


def _equals(value: bytes) -> bytes:
    return _step("cmp", _numbered(1, 0), _nested(3, _attribute(1, value)))


def _address(address: str) -> bytes:
    return _step("immediate", _attribute(1, 1), _nested(2, _attribute(1, socket.inet_aton(address))))


def _translate(address: str) -> bytes:
    return _address(address) + _step("nat", _numbered(1, socket.AF_INET, 1))


def balance(targets: list[str]) -> None:
    """Lead each new connection to the next of the targets. Open ones stay where they are."""
    # numgen inc mod N == 0 dnat to TARGET: the first rule takes one in N, the second one in N - 1 of the rest.
    rules = [
        _step("numgen", _numbered(1, len(targets) - number, 0)) + _equals(bytes(4)) + _translate(target)
        for number, target in enumerate(targets)
    ]
    _load(
        "dms_front",
        *_chain("dms_front", "nat", PREROUTING, -100, *rules),
        *_chain("dms_front", "nat", POSTROUTING, 100, _step("masq")),
    )
    # A flow of datagrams has no end, and would stay with a target that is gone.
    for flow in _send_netlink(NETFILTER, [_netfilter(TRACKING, 1, DUMP)]):
        attributes = _parse_attributes(flow[4:])
        reply = _parse_attributes(attributes[2])
        datagrams = _parse_attributes(reply[2])[1][0] == socket.IPPROTO_UDP
        if datagrams and socket.inet_ntoa(_parse_attributes(reply[1])[1]) not in targets:
            _forget(attributes[1])


def _forget(flow: bytes) -> None:
    with suppress(FileNotFoundError):
        _send_netlink(NETFILTER, [_netfilter(TRACKING, 2, ACK, _nested(1, flow))])


def _from_link() -> bytes:
    return _step("meta", _numbered(1, 8)) + _equals(struct.pack("H", 1))  # iiftype ether


def _verdict(code: int) -> bytes:
    return _step("immediate", _attribute(1, 0), _nested(2, _nested(2, _attribute(1, code))))


def _arrives_for(address: str) -> bytes:
    return _step("payload", _numbered(1, 1, 16, 4)) + _equals(socket.inet_aton(address))


def accept(own: dict[str, str]) -> None:
    """Treat what arrives for each address as if it were for the `own` one, on which alone a service may listen."""
    rules = [_arrives_for(address) + _translate(target) for address, target in own.items()]
    _load("dms_heir", *_chain("dms_heir", "nat", PREROUTING, -100, *rules))


def redirect(ports: list[tuple[str, int, int]]) -> None:
    """Lead what arrives for the first port of each pair to the second one, unless a socket has the first."""
    rules = [_step("socket", _numbered(0, 1)) + _verdict(ACCEPT)]
    for protocol, first, second in ports:
        number = socket.IPPROTO_UDP if protocol == "udp" else socket.IPPROTO_TCP
        arrives = _step("meta", _numbered(1, 16)) + _equals(bytes([number]))
        arrives += _step("payload", _numbered(1, 2, 2, 2)) + _equals(struct.pack("!H", first))
        port = _step("immediate", _attribute(1, 1), _nested(2, _attribute(1, struct.pack("!H", second))))
        rules.append(arrives + port + _step("nat", _numbered(1, socket.AF_INET), _attribute(5, 1)))
    # It comes before `accept`, which would translate only the address.
    _load("dms_public", *_chain("dms_public", "nat", PREROUTING, -110, *rules))


def announce(addresses: list[str]) -> None:
    """Answer the neighbours' questions for these addresses and no further ones, and correct what they remember."""
    local = struct.pack("BBBBBBBBI", socket.AF_INET, 32, 0, 0, 255, 77, 254, 2, 0)  # proto 77 marks ours
    wanted = {socket.inet_aton(address) for address in addresses}
    loopback = _attribute(4, struct.pack("I", socket.if_nametoindex("lo")))
    for route in _send_netlink(ROUTE, [(26, DUMP, local[:1] + bytes(11))]):
        if route[:8] == local[:8] and (address := _parse_attributes(route[12:])[1]) not in wanted:
            _send_netlink(ROUTE, [(25, ACK, local + _attribute(1, address) + loopback)])
    for address in wanted:
        _send_netlink(ROUTE, [(24, ACK | CREATE | REPLACE, local + _attribute(1, address) + loopback)])
    for _, name in socket.if_nameindex():
        if name.startswith("eth"):
            with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
                link.bind((name, 0))
                head = struct.pack("!HHBBH", 1, 0x800, 6, 4, 1) + link.getsockname()[4]
                for address in wanted:
                    link.sendto(head + address + bytes(6) + address, (name, 0x806, 0, 0, b"\xff" * 6))


def relay(heirs: dict[str, str]) -> None:
    """Pass the packets of new TCP connections to each address on to its heir, which has to `accept` them.

    They are not translated, and the heir answers directly. So these connections outlive this container.
    """
    table, flows = "dms_relay", "moved"
    tcp = _from_link() + _step("meta", _numbered(1, 16)) + _equals(bytes([socket.IPPROTO_TCP]))
    mask = _nested(4, _attribute(1, b"\x12")) + _nested(5, _attribute(1, b"\0"))
    opens = (
        _step("payload", _numbered(1, 2, 13, 1))
        + _step("bitwise", _numbered(1, 1, 1), mask)
        + _equals(b"\x02")
    )
    # The sender's address and both ports, in the first two words of register 1.
    key = _step("payload", _numbered(8, 1, 12, 4)) + _step("payload", _numbered(9, 2, 0, 4))
    note = tcp + opens + key + _step("dynset", _numbered(flows, 1, 0, 8))
    noted = tcp + key + _step("lookup", _numbered(flows, 8))
    moves = [
        noted + _arrives_for(address) + _address(heir) + _step("dup", _numbered(1)) + _verdict(DROP)
        for address, heir in heirs.items()
    ]
    described = _numbered(table, flows, 0x20, 0, 8) + _nested(9, _attribute(1, 1 << 20)) + _attribute(10, 1)
    _load(
        table,
        _netfilter(TABLES, NEW_SET, CREATE, described),
        *_chain(table, "filter", PREROUTING, -300, note, *moves),
    )


def look_up(server: str, instead_of: str) -> None:
    """Send lookups to `server` instead of one name server, or else of those in resolv.conf. No `server` ends that."""
    table, lines = "dms_lookups", Path("/etc/resolv.conf").read_text().splitlines()
    name_servers = [
        words[1] for words in map(str.split, lines) if len(words) > 1 and words[0] == "nameserver"
    ]
    replaced = [instead_of] if instead_of else [address for address in name_servers if ":" not in address]
    # The engine's name server is on the loopback, whose packets leave by a link only with `route_localnet`.
    opens = bool(server) and any(address.startswith("127.") for address in replaced)
    if not opens:
        _route_loopback(allowed=False)
    lookup = _step("payload", _numbered(1, 2, 2, 2)) + _equals(DNS_PORT)
    # That setting would let neighbours reach what listens on the loopback, or pose as it.
    strays = [
        _from_link() + _step("payload", _numbered(1, 1, at, 1)) + _equals(b"\x7f") + _verdict(DROP)
        for at in (12, 16)
    ]
    chains = (
        ()
        if not server
        else (
            *_chain(table, "filter", PREROUTING, -300, *strays),
            # It comes before the engine's own translation of that port.
            *_chain(
                table,
                "nat",
                OUTPUT,
                -110,
                *(_arrives_for(address) + lookup + _translate(server) for address in replaced),
            ),
            *_chain(table, "nat", POSTROUTING, 90, _arrives_for(server) + lookup + _step("masq")),
        )
    )
    _load(table, *chains)
    if opens:
        _route_loopback(allowed=True)
    # A program that keeps its socket would stay with the server before.
    for flow in _send_netlink(NETFILTER, [_netfilter(TRACKING, 1, DUMP)]):
        if (
            _parse_attributes(_parse_attributes(original := _parse_attributes(flow[4:])[1])[2]).get(3)
            == DNS_PORT
        ):
            _forget(original)


def _route_loopback(*, allowed: bool) -> None:
    """Set `route_localnet` of each link. The files of such settings are read-only in a container."""
    setting = _nested(26, _nested(socket.AF_INET, _nested(1, _attribute(26, struct.pack("I", allowed)))))
    for index, name in socket.if_nameindex():
        if name.startswith("eth"):
            _send_netlink(ROUTE, [(19, ACK, struct.pack("BxHiII", 0, 0, index, 0, 0) + setting)])


def divert(group: int) -> None:
    """Take the first packet of each flow for which no socket listens, and give it to the reader of a log group."""
    table = "dms_ports"
    new = _from_link() + _step("ct", _numbered(1, 0)) + _equals(struct.pack("I", 8))
    log = _step("log", _attribute(1, struct.pack("!H", group)), _attribute(4, struct.pack("!H", 1)))
    rules = (
        new + _step("meta", _numbered(1, 16)) + _equals(bytes([protocol])) + log + _verdict(DROP)
        for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
    )
    heard = new + _step("socket", _numbered(0, 1)) + _verdict(ACCEPT)
    _load(table, *_chain(table, "filter", INPUT, 0, heard, *rules))


def _list_sockets(*states: int) -> Iterator[tuple[int, int, bool, dict[int, bytes]]]:
    """Yield the state, port, whether it is on the loopback, and the attributes of each TCP socket."""
    for family in (socket.AF_INET, socket.AF_INET6):
        request = struct.pack("BBBBI", family, socket.IPPROTO_TCP, 2, 0, sum(1 << state for state in states))
        for response in _send_netlink(SOCK_DIAG, [(20, DUMP, request + bytes(48))]):
            own = (
                response[8:12]
                if family == socket.AF_INET
                else response[8:24].removeprefix(bytes(10) + b"\xff\xff")
            )
            inner = own[0] == 127 if len(own) == 4 else own == bytes(15) + b"\1"
            yield response[1], int.from_bytes(response[4:6], "big"), inner, _parse_attributes(response[72:])


def _has_busy_connection(quiet_s: float) -> bool:
    """Say whether a client waits for an answer, or has got a part of one lately. An idle connection does neither."""
    sockets = list(_list_sockets(ESTABLISHED, CLOSE_WAIT, LISTEN))
    served = {port for state, port, inner, _ in sockets if state == LISTEN and not inner}
    for state, port, inner, attributes in sockets:
        if state != LISTEN and port in served and not inner:
            unconfirmed, sent_ms, received_ms, unsent, segments_in, segments_out = TCP_INFO.unpack_from(
                attributes[2]
            )
            # Within one tick of the kernel's clock, only the numbers of packets tell who has spoken last.
            awaits_response = (received_ms, segments_out) < (sent_ms, segments_in)
            if awaits_response or unconfirmed or unsent or sent_ms < quiet_s * 1000:
                return True
    return False


def drain(min_s: float, quiet_s: float, max_s: float) -> None:
    """Return when no connection is busy, after `min_s` at the earliest and `max_s` at the latest."""
    started_at = time.monotonic()
    time.sleep(min(min_s, max_s))
    while time.monotonic() - started_at < max_s and _has_busy_connection(quiet_s):
        time.sleep(POLL_S)


def show(files: list[str]) -> None:
    """Print the content of those of the files that exist."""
    for file in files:
        with suppress(OSError):
            sys.stdout.write(Path(file).read_text())


STEPS: dict[str, Callable[..., None]] = {
    step.__name__: step for step in (balance, accept, redirect, announce, relay, look_up, divert, drain, show)
}

if __name__ == "__main__":
    for name, *arguments in json.loads(sys.argv[1]):
        STEPS[name](*arguments)
