"""A registry on loopback with one image, whose pulls hang in a read until the test lets them go on."""

import gzip
import hashlib
import json
import platform
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from docker import DockerClient
from docker.errors import APIError

from tests.support.engine import make_busybox_tar

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
HANG_MAX_S = 600


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _described(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": f"application/vnd.docker.{kind}", "size": len(data), "digest": _digest(data)}


class HangingRegistry(ThreadingHTTPServer):
    """`hangs` is set when a pull waits, and setting `answers` ends that.

    The image's configuration hangs, not its layer: an engine downloads only three layers at once, also for other tests.
    """

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.image = f"127.0.0.1:{self.server_port}/hanging:1"
        self.hangs, self.answers = threading.Event(), threading.Event()
        files = make_busybox_tar()
        layer = gzip.compress(files, compresslevel=1)
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": {"Labels": {"made": secrets.token_hex(8)}},
            "rootfs": {"type": "layers", "diff_ids": [_digest(files)]},
        }
        self.config = json.dumps(config).encode()
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": _described("container.image.v1+json", self.config),
            "layers": [_described("image.rootfs.diff.tar.gzip", layer)],
        }
        self.manifest = json.dumps(manifest).encode()
        self.blobs = {_digest(data): data for data in (self.config, layer)}


class _Handler(BaseHTTPRequestHandler):
    server: HangingRegistry

    def do_HEAD(self) -> None:
        self._head()

    def do_GET(self) -> None:
        with suppress(OSError):  # the engine has given the pull up
            data = self._head()
            if data is self.server.config:
                self.server.hangs.set()
                self.server.answers.wait(HANG_MAX_S)
            self.wfile.write(data)

    def _head(self) -> bytes:
        is_manifest = "/manifests/" in self.path
        data = self.server.manifest if is_manifest else self.server.blobs.get(self.path.split("/")[-1], b"{}")
        self.send_response(200)
        self.send_header("Content-Type", MANIFEST if is_manifest else "application/octet-stream")
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Docker-Content-Digest", _digest(data))
        self.end_headers()
        return data

    def log_message(self, *_: object) -> None:
        """Keep the test's output clean."""


@contextmanager
def run_hanging_registry(client: DockerClient) -> Iterator[HangingRegistry]:
    """Serve for the time of a block, and remove the image from the engine afterwards."""
    with HangingRegistry() as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        try:
            yield registry
        finally:
            registry.answers.set()
            registry.shutdown()
            with suppress(APIError):
                client.images.remove(registry.image, force=True)
