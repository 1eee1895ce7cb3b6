"""The part of Hugging Face's hub that its client needs for a download."""

import hashlib
import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer

TOKEN = "hf_the_token_of_the_lab"
COMMITS = {"main": "a" * 40, "v1": "b" * 40}
MODELS = {
    COMMITS["main"]: {"config.json": b'{"new": true}'},
    COMMITS["v1"]: {"config.json": b"{}", "weights/model.bin": bytes(range(256)) * 4096},
}


class Hub(ThreadingHTTPServer):
    """`asked` has the path and the credential of each request."""

    def __init__(self, host: str) -> None:
        super().__init__((host, 0), Handler)
        self.url = f"http://{host}:{self.server_address[1]}"
        self.asked: list[tuple[str, str]] = []

    def server_bind(self) -> None:
        """Bind without looking up the host's name: a test's network namespace has no name server."""
        TCPServer.server_bind(self)


class Handler(BaseHTTPRequestHandler):
    server: Hub

    def log_message(self, *_) -> None:
        """Say nothing."""

    def do_GET(self) -> None:
        path, credential = self.path.partition("?")[0], self.headers.get("Authorization", "")
        self.server.asked.append((path, credential))
        if credential != f"Bearer {TOKEN}":
            self._send(b'{"error": "Invalid credentials"}', 401)
        elif found := re.fullmatch(r"/api/models/lab/tiny(?:/(revision|tree)/(\w+))?", path):
            commit = COMMITS.get(found[2] or "main", found[2])
            files = [
                {"type": "file", "path": name, "rfilename": name, "size": len(data), "oid": _hash(data)}
                for name, data in MODELS[commit].items()
            ]
            about = {"id": "lab/tiny", "sha": commit, "siblings": files}
            self._send(json.dumps(files if found[1] == "tree" else about).encode())
        elif found := re.fullmatch(r"/lab/tiny/resolve/(\w+)/(.+)", path):
            data = MODELS[found[1]][found[2]]
            self._send(data, headers={"X-Repo-Commit": found[1], "ETag": f'"{_hash(data)}"'})
        else:
            self._send(b"", 404)

    do_HEAD = do_GET

    def _send(self, body: bytes, status: int = 200, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in ({"Content-Length": str(len(body))} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)


def _hash(data: bytes) -> str:
    return hashlib.sha1(data).hexdigest()


@contextmanager
def run_hub(host: str) -> Iterator[Hub]:
    """Serve on an address of this thread's network namespace."""
    with Hub(host) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
