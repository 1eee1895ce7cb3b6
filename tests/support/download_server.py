"""A server on loopback that offers the same files as a web server, a Hugging Face hub and an S3 bucket."""

import hashlib
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

COMMIT = "c" * 40


class DownloadServer(ThreadingHTTPServer):
    """With `budget`, it breaks off after so many bytes of content, and then denies every download.

    It ignores If-Range, never tells a bucket's location, and also answers as a proxy, without forwarding anything.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.files: dict[str, bytes] = {}
        self.budget: int | None = None
        self.sent_bytes = 0
        self.region = ""
        self.listable_prefix = ""
        self.proxy_logins: list[str | None] = []


class Handler(BaseHTTPRequestHandler):
    server: DownloadServer

    def log_message(self, *_) -> None:
        """Say nothing."""

    def do_GET(self) -> None:
        address, region = urlsplit(self.path), self.server.region
        query = parse_qs(address.query, keep_blank_values=True)
        if address.scheme:
            self.server.proxy_logins.append(self.headers["Proxy-Authorization"])
        if "location" in query:
            self._refuse(403, "AccessDenied")
        elif region not in self.headers.get("Authorization", ""):
            self._refuse(301, "PermanentRedirect", {"x-amz-bucket-region": region})
        elif "list-type" in query:
            self._list_bucket(query["prefix"][0])
        elif "/tree/" in address.path:
            entries = [
                {"type": "file", "path": name, "size": len(data), "oid": hash_content(data)}
                for name, data in self.server.files.items()
            ]
            self._send(200, json.dumps(entries).encode())
        elif address.path.startswith("/api/"):
            self._send(200, json.dumps({"id": "lab/model", "sha": COMMIT}).encode())
        else:
            self._send_file(unquote(address.path).removeprefix("/lab/").rpartition(f"{COMMIT}/")[2])

    do_HEAD = do_GET

    def _list_bucket(self, prefix: str) -> None:
        if not prefix.startswith(self.server.listable_prefix):
            self._refuse(403, "AccessDenied")
            return
        contents = "".join(
            f"<Contents><Key>{name}</Key><Size>{len(data)}</Size><ETag>{hash_content(data)}</ETag>"
            "<LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            for name, data in self.server.files.items()
            if name.startswith(prefix)
        )
        self._send(200, f"<ListBucketResult><Name>lab</Name>{contents}</ListBucketResult>".encode())

    def _send_file(self, name: str) -> None:
        if name not in self.server.files or self.server.budget == 0:
            self._refuse(403, "AccessDenied")
            return
        data = self.server.files[name]
        first, _, last = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")
        body = data[int(first) : int(last or len(data)) + 1]
        headers = {"ETag": f'"{hash_content(data)}"', "Content-Length": str(len(body))}
        if "Range" in self.headers:
            headers["Content-Range"] = f"bytes {first}-{int(first) + len(body) - 1}/{len(data)}"
        if self.server.budget is not None:
            body = body[: self.server.budget]
            self.server.budget -= len(body)
        self.server.sent_bytes += len(body)
        self._send(206 if "Range" in self.headers else 200, body, headers)

    def _refuse(self, status: int, code: str, headers: dict[str, str] | None = None) -> None:
        body = f"<Error><Code>{code}</Code></Error>".encode()
        self._send(status, body, {"Content-Type": "application/xml"} | (headers or {}))

    def _send(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in ({"Content-Length": str(len(body))} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)


def hash_content(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
