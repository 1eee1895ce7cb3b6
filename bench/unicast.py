"""Signed request and answer between two sites, against a bare HTTP echo of the same bytes in the same run."""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bench.result import Result
from bench.site import BenchSite

ALONE = 300
SUSTAINED_S = 10.0
THREADS = 8
PATH = "/public/hello"
ECHO = """
import sys, socket, uvicorn
async def application(scope, receive, send):
    body, more = b"", True
    while more:
        part = await receive()
        body, more = body + part.get("body", b""), part.get("more_body", False)
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]})
    await send({"type": "http.response.body", "body": body})
config = uvicorn.Config(application, lifespan="off", log_level="error")
uvicorn.Server(config).run(sockets=[socket.socket(fileno=int(sys.argv[1]))])
"""


def run() -> list[Result]:
    """Measure one after the other (p50, ms), then several at once (a second), each beside its floor."""
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-unicast-") as folder,
        BenchSite(Path(folder) / "a") as a,
        BenchSite(Path(folder) / "b") as b,
    ):
        link = json.loads(a.cli("invite", "--json"))["Link"]
        b.cli("join", link, "--yes")
        os.environ["DMS_HOME"] = str(b.home)
        _network(b)
        ask, over, sample = _asking()
        with _echo(sample) as echo:
            floor_ms, ours_ms, network_ms = _alone(echo), _alone(ask), _alone(over)
            floor_rate, ours_rate = _sustained(echo), _sustained(ask)
    return [
        Result("unicast p50", ours_ms, floor_ms, "ms"),
        Result("unicast libp2p p50", network_ms, floor_ms, "ms"),
        Result("unicast", ours_rate, floor_rate, "requests/s"),
    ]


def _network(site: BenchSite) -> None:
    """Wait until the site knows where the other's libp2p host listens, and both are connected."""
    until = time.monotonic() + 60.0
    while time.monotonic() < until:
        (peer,) = json.loads(site.cli("peers", "list", "--json"))["Peers"]
        if peer["connected"]:
            return
        time.sleep(0.5)
    raise RuntimeError("the two sites are not connected by libp2p")


def _asking() -> tuple[Callable[[], None], Callable[[], None], bytes]:
    """Return how the one site's node asks the other, by https and by libp2p, and an envelope of that size."""
    from dmsweb.setup.prepare import prepare

    prepare(lambda text: None)
    from node.actors.actor import get_local_actor
    from node.models import Peer
    from node.peers.rules.multiaddr import get_transport_name
    from node.peers.services.sending import Destination, build_peer_destination, invoke_peer

    peer = Peer.objects.get()

    def by(way: str) -> Callable[[], None]:
        there = build_peer_destination(peer)
        addresses = tuple(address for address in there.addresses if get_transport_name(address) == way)

        def once() -> None:
            invoke_peer(Destination(there.handle, addresses, peer), PATH, None, timeout_s=10.0)

        return once

    sample = get_local_actor().compose(build_peer_destination(peer).handle, PATH, None, reply=True)
    return by("https"), by("libp2p"), sample.to_json()


@contextmanager
def _echo(body: bytes) -> Iterator[Callable[[], None]]:
    import httpx

    with socket.create_server(("127.0.0.1", 0)) as held:
        os.set_inheritable(held.fileno(), True)
        command = [sys.executable, "-c", ECHO, str(held.fileno())]
        served = subprocess.Popen(command, pass_fds=(held.fileno(),))
        url = f"http://127.0.0.1:{held.getsockname()[1]}/"
    try:
        with httpx.Client(trust_env=False) as client:

            def once() -> None:
                client.post(url, content=body, timeout=10.0).raise_for_status()

            yield once
    finally:
        served.terminate()
        served.wait(10)


def _alone(once: Callable[[], None]) -> float:
    """Return the median of one request after the other, in milliseconds."""
    times = []
    for number in range(ALONE + 20):
        begun = time.perf_counter()
        once()
        if number >= 20:
            times.append((time.perf_counter() - begun) * 1000)
    return statistics.median(times)


def _sustained(once: Callable[[], None]) -> float:
    """Return how many a second, with several askers; one that fails breaks the bench."""
    ends_at = time.perf_counter() + SUSTAINED_S

    def asker() -> int:
        done = 0
        while time.perf_counter() < ends_at:
            once()
            done += 1
        return done

    with ThreadPoolExecutor(THREADS) as pool:
        return sum(future.result() for future in [pool.submit(asker) for _ in range(THREADS)]) / SUSTAINED_S


if __name__ == "__main__":
    for result in run():
        sys.stdout.write(f"{result.document()}\n")
