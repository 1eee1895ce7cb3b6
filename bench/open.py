"""`open`: a service through the site beside nginx as the same proxy, and what idle notebooks cost.

The service is nginx in a container with a file of 1 GiB. The proxy beside the site has large buffers, because its
usual ones make it slower. Each of the idle notebooks holds a WebSocket to the service, as JupyterLab does.

The first byte takes 1.1 ms, and 0.4 ms through nginx. 200 idle notebooks take 23 MB.
"""

import asyncio
import json
import re
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import docker
import httpx
import psutil
from websockets.asyncio.client import ClientConnection, connect
from websockets.typing import Origin

from bench import travel
from bench.result import Result
from bench.site import BenchSite
from tests.support.services import find_free_port
from tests.support.web_service import make_web_layer
from workers.images.base_files import list_shared_libraries

FILE_MIB, ROUNDS, ASKED, NOTEBOOKS = 1024, 5, 200, 200
TAG = "dms-bench/open:1"
WEB, SOCKETS = 8080, 8000
SERVER = """worker_processes 1; daemon on; user root root; pid /tmp/pid; error_log /dev/null;
events {} http { access_log off; sendfile on; client_body_temp_path /tmp/a; proxy_temp_path /tmp/b;
fastcgi_temp_path /tmp/c; uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e; server { listen 8080; root /tmp/w; } }"""
PROXY = """daemon off; worker_processes 1; pid {folder}/pid; error_log {folder}/error; events {{}}
http {{ access_log off; client_body_temp_path {folder}/a; proxy_temp_path {folder}/b; fastcgi_temp_path {folder}/c;
uwsgi_temp_path {folder}/d; scgi_temp_path {folder}/e; upstream up {{ server {address}:8080; keepalive 8; }}
server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://up; proxy_http_version 1.1; proxy_buffer_size 64k;
proxy_buffers 16 256k; proxy_busy_buffers_size 512k; proxy_max_temp_file_size 0;
proxy_set_header Connection ""; }} }} }}"""
START = (
    "mkdir -p /tmp/w; echo hello > /tmp/w/index.html; "
    f"python3 -c \"open('/tmp/w/big', 'wb').truncate({FILE_MIB} << 20)\"; "
    f"/opt/nginx -e /dev/null -c /opt/nginx.conf; exec python3 -m uvicorn service:app --host 0.0.0.0 --port {SOCKETS}"
)


@contextmanager
def _image() -> Iterator[None]:
    layer = make_web_layer()
    program = Path("/usr/sbin/nginx")
    layer.copy(program, "opt/nginx")
    for library in list_shared_libraries([program]):
        layer.copy(library)
    layer.add("opt/nginx.conf", SERVER.encode())
    engine = docker.from_env(timeout=300)
    repository, _, version = TAG.rpartition(":")
    changes = ["ENV PYTHONPATH=/opt/lib", f"EXPOSE {WEB} {SOCKETS}"]
    engine.api.import_image_from_data(layer.build_tar(), repository=repository, tag=version, changes=changes)
    try:
        yield
    finally:
        engine.images.remove(TAG, force=True)
        engine.close()


def run() -> list[Result]:
    """Measure a download, the first byte, the memory of idle notebooks, and files that travel."""
    ensemble = {
        "allocations": {
            "one": {
                "type": "service",
                "executor": "docker",
                "resources": {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "2GiB"}},
                "execution": {"type": "docker", "image": TAG, "cmd": ["sh", "-c", START]},
            }
        },
        "nodes": {"here": {"allocations": ["one"]}},
    }
    with tempfile.TemporaryDirectory(prefix="dms-bench-open-") as name, _image():
        folder = Path(name)
        with BenchSite(folder / "home") as site:
            site.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "10GiB", "--no-gpu")
            (folder / "e.json").write_text(json.dumps(ensemble))
            site.cli("deploy", "-f", str(folder / "e.json"), "--name", "bench", "--wait")
            shown = json.loads(site.cli("show", "bench", "--json"))
            address = re.search(r'"priv_addr": "([\d.]+)"', json.dumps(shown))
            assert address
            try:
                measurements = _measure(site, folder, address[1])
            finally:
                site.cli("stop", "bench", "--wait")
            return measurements + travel.measured(site, folder)


def _measure(site: BenchSite, folder: Path, address: str) -> list[Result]:
    port = find_free_port()
    (folder / "proxy.conf").write_text(PROXY.format(folder=folder, address=address, port=port))
    floor = subprocess.Popen(["nginx", "-e", f"{folder}/error", "-c", str(folder / "proxy.conf")])
    try:
        host, cookie = host_and_cookie(site, WEB)
        ways = {"ours": (int(host.rpartition(":")[2]), host, cookie), "floor": (port, "localhost", "")}
        for way in ways.values():
            _wait(way)
        rates: dict[str, list[float]] = {name: [] for name in ways}
        for _ in range(ROUNDS):
            for name, way in ways.items():
                rates[name].append(_rate(way))
        firsts: dict[str, list[float]] = {name: [] for name in ways}
        for _ in range(ASKED):
            for name, way in ways.items():
                firsts[name].append(_first_ms(way))
    finally:
        floor.terminate()
        floor.wait()
    ours, theirs = (max(rates[name]) for name in ("ours", "floor"))
    first, usual = (statistics.median(firsts[name]) for name in ("ours", "floor"))
    grown = asyncio.run(_idle_mb(site, *host_and_cookie(site, SOCKETS)))
    return [
        Result.at_least(0.5, "open-download", ours, theirs, "MB/s"),
        Result("open-first-byte", first, usual, "ms"),
        Result("open-idle", grown, 0, f"MB for {NOTEBOOKS} notebooks", 50, grown <= 50),
    ]


def host_and_cookie(site: BenchSite, port: int, allocation: str = "here.one") -> tuple[str, str]:
    """Log in, open the port as a browser does, and return its host and the cookie of the visit."""
    with httpx.Client(trust_env=False, timeout=30) as http:
        site.log_in(http)
        deployment = json.loads(site.cli("get", "deployments", "--json"))["items"][0]["id"]
        answer = http.get(f"{site.url}/deployments/{deployment}/open/{allocation}/{port}/")
        to = urlsplit(answer.headers["location"])
        entered = http.get(f"{site.url}{to.path}?{to.query}", headers={"Host": to.netloc})
        return to.netloc, entered.headers["set-cookie"].partition(";")[0]


Way = tuple[int, str, str]


def _ask(way: Way, path: str) -> socket.socket:
    link = socket.create_connection(("127.0.0.1", way[0]), timeout=60)
    link.sendall(f"GET {path} HTTP/1.1\r\nHost: {way[1]}\r\nCookie: {way[2]}\r\n\r\n".encode())
    return link


def _wait(way: Way) -> None:
    until = time.monotonic() + 60
    while time.monotonic() < until:
        with _ask(way, "/") as link:
            if b" 200 " in link.recv(64):
                return
        time.sleep(0.2)
    raise TimeoutError(way)


def _rate(way: Way) -> float:
    """Download the file, and return the rate in MB/s."""
    buffer = bytearray(1 << 20)
    with _ask(way, "/big") as link:
        began, size = time.perf_counter(), 0
        while size < FILE_MIB << 20:
            count = link.recv_into(buffer)
            if not count:
                raise ConnectionError(f"{size} bytes have come")
            size += count
        return size / 1e6 / (time.perf_counter() - began)


def _first_ms(way: Way) -> float:
    began = time.perf_counter()
    with _ask(way, "/") as link:
        link.recv(1)
        return (time.perf_counter() - began) * 1000


async def _idle_mb(site: BenchSite, host: str, cookie: str) -> float:
    """Return how much memory the web process takes for idle WebSockets."""
    processes = json.loads((site.home / "run" / "processes.json").read_text())["processes"]
    web = psutil.Process(next(process["pid"] for process in processes if process["name"] == "web"))

    async def opened() -> ClientConnection:
        return await connect(
            f"ws://{host}/socket",
            host="127.0.0.1",
            port=int(host.rpartition(":")[2]),
            origin=Origin(f"http://{host}"),
            additional_headers={"Cookie": cookie},
            proxy=None,
            open_timeout=60,
        )

    held = [await opened()]  # the first one loads code
    before = web.memory_full_info().uss
    try:
        for _ in range(NOTEBOOKS):
            held.append(await opened())
            await held[-1].send("hello")
            await held[-1].recv()
        return float(web.memory_full_info().uss - before) / 1e6
    finally:
        for connection in held:
            await connection.close()
