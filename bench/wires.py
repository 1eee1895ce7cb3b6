"""For the bench `network`: throughput and round trip between two network namespaces, and a bare WireGuard tunnel."""

import json
import os
import secrets
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from deployments.networks.rules.wire import MTU
from dmsweb.testbed.shell import PATH, run_program

SECONDS, ECHOES = 4, 500
PORT, TUNNEL_PORT = "5201", "51999"
ECHO = f"""import socket
link = socket.socket(type=socket.SOCK_DGRAM); link.bind(("", {PORT})); print(flush=True)
while True: link.sendto(*link.recvfrom(99))
"""
ASK = f"""import socket, sys, time
link = socket.socket(type=socket.SOCK_DGRAM); link.connect((sys.argv[1], {PORT})); link.settimeout(10)
for _ in range({ECHOES}):
    began = time.perf_counter(); link.send(b"."); link.recv(99); print(time.perf_counter() - began)
"""


@dataclass(frozen=True, slots=True)
class End:
    """The file of a network namespace, and an address in it."""

    netns: str
    address: str

    def command(self, *words: str) -> Sequence[str]:
        """Return a command that runs in the namespace, outside the limits of a container."""
        return ("nsenter", f"--net={self.netns}", "--", *words)

    @contextmanager
    def running(self, *words: str) -> Iterator[None]:
        """Run a server until the block ends, which begins after the server's first line."""
        values = {**os.environ, "PATH": PATH}
        with subprocess.Popen(self.command(*words), stdout=subprocess.PIPE, env=values) as process:
            try:
                next(iter(process.stdout or ()))
                yield
            finally:
                process.kill()


def megabits(sender: End, receiver: End) -> float:
    """Return the Mbit/s of one TCP connection."""
    with receiver.running("iperf3", "--server", "--port", PORT, "--forceflush"):
        options = ("--port", PORT, "--time", str(SECONDS), "--omit", "1", "--connect-timeout", "10000")
        said = run_program(*sender.command("iperf3", "--client", receiver.address, *options, "--json"))
    return float(json.loads(said)["end"]["sum_received"]["bits_per_second"]) / 1e6


def round_trip_ms(sender: End, receiver: End) -> float:
    """Return the median round trip of a small datagram."""
    with receiver.running(sys.executable, "-c", ECHO):
        said = run_program(*sender.command(sys.executable, "-c", ASK, receiver.address))
    return 1000 * statistics.median(map(float, said.split()))


@contextmanager
def bare_tunnel(first: End, other: End) -> Iterator[tuple[End, End]]:
    """Join two machines by WireGuard with the routers' program and MTU; give both ends of the tunnel."""
    keys = [run_program("wg", "genkey") for _ in range(2)]
    inner = End(first.netns, "10.215.255.1"), End(other.netns, "10.215.255.2")
    with ExitStack() as stack:
        for near, far in ((0, 1), (1, 0)):
            end, name = inner[near], f"wg{secrets.token_hex(4)}"
            stack.enter_context(_interface(end, name))
            peer = (
                "peer",
                run_program("wg", "pubkey", stdin=keys[far]).strip(),
                "allowed-ips",
                inner[far].address,
            )
            own = ("listen-port", TUNNEL_PORT, "private-key", "/dev/stdin")
            endpoint = ("endpoint", f"{(first, other)[far].address}:{TUNNEL_PORT}")
            run_program(*end.command("wg", "set", name, *own, *peer, *endpoint), stdin=keys[near])
            run_program(*end.command("ip", "addr", "add", f"{end.address}/30", "dev", name))
            run_program(*end.command("ip", "link", "set", name, "mtu", str(MTU), "up"))
        yield inner


@contextmanager
def _interface(end: End, name: str) -> Iterator[None]:
    """Create a WireGuard interface: the kernel's if it has one, as a router does."""
    if _succeeds(end, "ip", "link", "add", name, "type", "wireguard"):
        yield
        return
    command = end.command("wireguard-go", "--foreground", name)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            while not _succeeds(end, "wg", "show", name):
                if process.poll() is not None:
                    raise RuntimeError("wireguard-go has ended")
                time.sleep(0.05)
            yield
        finally:
            process.terminate()


def _succeeds(end: End, *words: str) -> bool:
    values = {**os.environ, "PATH": PATH}
    return not subprocess.run(end.command(*words), capture_output=True, env=values, check=False).returncode
