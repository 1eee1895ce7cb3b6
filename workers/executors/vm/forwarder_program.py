"""A program that runs beside QEMU, and has it forward each port of the guest when the first packet for it arrives.

QEMU needs a socket for each port, and would be slow with all of them. The rule `divert` hands this program the packets
for which there is none. It runs on the standard library alone. The numbers are those of `nfnetlink_log.h`.
"""

import os
import select
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress

NETFILTER, PACKET, CONFIG, PAYLOAD = 12, 4 << 8, 4 << 8 | 1, 9
PROTOCOLS = {6: "tcp", 17: "udp"}
NOBODY = 65534
PROMPT, PROMPT_S = b"(qemu) ", 2.0
# QEMU looks at each of its sockets in turn. Beyond this number, the oldest forward goes, and its connections stay.
FORWARDS_MAX = 512


def receive_packets(group: int) -> Iterator[bytes]:
    """Yield the packets that the kernel copies to a group."""
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER)
    head = struct.pack("!BBH", socket.AF_INET, 0, group)
    bind, whole = struct.pack("HHB3x", 5, 1, 1), struct.pack("HH", 10, 2) + struct.pack("!IB3x", 0xFFFF, 2)
    link.send(struct.pack("IHHII", 16 + len(head + bind + whole), CONFIG, 1, 1, 0) + head + bind + whole)
    while True:
        with suppress(OSError):  # a flood has overrun the socket
            yield from _parse_payloads(link.recv(1 << 17))


def _parse_payloads(data: bytes) -> Iterator[bytes]:
    while data:
        size, kind = struct.unpack_from("IH", data)
        rest, data = data[20:size] if kind == PACKET else b"", data[size + -size % 4 :]
        while rest:
            length, number = struct.unpack_from("HH", rest)
            if number == PAYLOAD:
                yield rest[4:length]
            rest = rest[length + -length % 4 :]


def send_monitor_command(monitor: str, line: str) -> None:
    """Give QEMU's monitor an order, and wait until it is carried out. OSError if QEMU does not listen yet."""
    with ExitStack() as stack:
        # Only QEMU's own user may look into its container.
        os.setegid(NOBODY)
        os.seteuid(NOBODY)
        try:
            stack.callback(os.close, response_pipe := os.open(f"{monitor}.out", os.O_RDONLY | os.O_NONBLOCK))
            stack.callback(os.close, command_pipe := os.open(f"{monitor}.in", os.O_WRONLY | os.O_NONBLOCK))
        finally:
            os.seteuid(0)
        with suppress(BlockingIOError):
            os.read(response_pipe, 1 << 20)
        os.write(command_pipe, f"{line}\n".encode())
        tail = b""
        while not tail.endswith(PROMPT) and select.select([response_pipe], [], [], PROMPT_S)[0]:
            if not (chunk := os.read(response_pipe, 1 << 16)):
                raise BrokenPipeError
            tail = (tail + chunk)[-len(PROMPT) :]


def fix_checksum(packet: bytes) -> bytes:
    """Return a packet with a checksum that holds. A neighbour on the same machine has left that to its link."""
    begin = (packet[0] & 15) * 4
    at = begin + (16 if packet[9] == socket.IPPROTO_TCP else 6)
    blank = packet[:at] + bytes(2) + packet[at + 2 :]
    summed = packet[12:20] + struct.pack("!HH", packet[9], len(packet) - begin) + blank[begin:]
    # The sum of all words in ones' complement is the remainder of the whole number.
    checksum = 0xFFFF - int.from_bytes(summed + bytes(len(summed) % 2), "big") % 0xFFFF
    return packet[:at] + checksum.to_bytes(2, "big") + packet[at + 2 :]


def main(group: int, monitor: str) -> None:
    """Have the port of each packet forwarded, and deliver the packet again."""
    raw_socket = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    forwards: list[str] = []
    for packet in receive_packets(group):
        with suppress(OSError, struct.error):
            (port,) = struct.unpack_from("!H", packet, (packet[0] & 15) * 4 + 2)
            if port and (forward := f"{PROTOCOLS[packet[9]]}::{port}") not in forwards:
                send_monitor_command(monitor, f"hostfwd_add {forward}-:{port}")
                forwards.append(forward)
            raw_socket.sendto(fix_checksum(packet), (socket.inet_ntoa(packet[16:20]), 0))
            if len(forwards) > FORWARDS_MAX:
                send_monitor_command(monitor, f"hostfwd_remove {forwards.pop(0)}")


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
