"""An HTTP proxy that delivers every request, and loses every second response."""

import itertools
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class LossyProxy(ThreadingHTTPServer):
    """`dropped` has the paths whose responses were lost: by silence, by a cut, or replaced by an error page."""

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), LossyHandler)
        self.upstream = urlsplit(upstream).netloc
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.fates = itertools.cycle(("silence", "", "cut", "", "error", ""))
        self.dropped: list[str] = []


class LossyHandler(BaseHTTPRequestHandler):
    server: LossyProxy

    def do_GET(self) -> None:  # noqa: N802
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        with closing(HTTPConnection(self.server.upstream, timeout=120)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            data = response.read()
        if fate := next(self.server.fates):
            self.server.dropped.append(self.path)
        if fate == "error":
            self.send_error(502)
        elif not fate or (fate == "cut" and self.command == "POST"):
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data[:-1] if fate else data)

    do_POST = do_GET  # noqa: N815


@contextmanager
def run_lossy_proxy(upstream: str) -> Iterator[LossyProxy]:
    """Run a proxy before the site at `upstream`."""
    with LossyProxy(upstream) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
