"""A real HTTP server that takes OTLP log lines and traces, on a port of its own; it can stop and start again."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from tests.support.services import find_free_port


class Server(ThreadingHTTPServer):
    """Ends its connections with it."""

    allow_reuse_address = True
    daemon_threads = True


class Span(NamedTuple):
    """A span as it arrived. `events`: the values of their attributes. `links`: the traces to which it refers."""

    name: str
    process: str
    trace: str
    key: str
    parent: str
    failed: bool
    members: dict[str, str]
    node: str
    events: list[str]
    links: list[str]


def parse_spans(content: bytes) -> list[Span]:
    """Read what OpenTelemetry's exporter sends."""
    return [
        Span(
            span.name,
            next(one.value.string_value for one in group.resource.attributes if one.key == "dms.process"),
            span.trace_id.hex(),
            span.span_id.hex(),
            span.parent_span_id.hex(),
            span.status.code == span.status.STATUS_CODE_ERROR,
            {one.key: one.value.string_value for one in span.attributes},
            next(one.value.string_value for one in group.resource.attributes if one.key == "dms.node"),
            [one.value.string_value for event in span.events for one in event.attributes],
            [link.trace_id.hex() for link in span.links],
        )
        for group in ExportTraceServiceRequest.FromString(content).resource_spans
        for scope in group.scope_spans
        for span in scope.spans
    ]


class Collector:
    """What has been sent so far, and how it is answered."""

    def __init__(self) -> None:
        self.records: list[dict[str, Any]] = []
        self.spans: list[Span] = []
        self.headers: dict[str, str] = {}
        self.status = 200
        self.asked = 0
        self._port = find_free_port()
        self._server: Server | None = None

    @property
    def url(self) -> str:
        """The base address."""
        return f"http://127.0.0.1:{self._port}"

    @property
    def messages(self) -> list[str]:
        """What the lines say."""
        return [str(record["body"]["stringValue"]) for record in self.records]

    def start(self) -> None:
        """Listen; on the port of before, if there was one."""
        mine = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                content = self.rfile.read(int(self.headers["Content-Length"]))
                status = mine.status  # whoever waits for `asked` may change it at once
                mine.asked += 1
                mine.headers = dict(self.headers)
                if status == 200 and self.path == "/v1/logs":
                    for resource in json.loads(content)["resourceLogs"]:
                        for scope in resource["scopeLogs"]:
                            mine.records += [
                                record | {"resource": resource["resource"]} for record in scope["logRecords"]
                            ]
                if status == 200 and self.path == "/v1/traces":
                    mine.spans += parse_spans(content)
                self.send_response(status)
                self.send_header("Content-Length", "2")
                self.end_headers()
                self.wfile.write(b"{}")

            def log_message(self, format: str, *args: object) -> None:
                return

        self._server = Server(("127.0.0.1", self._port), Handler)
        self._port = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def stop(self) -> None:
        """Be gone."""
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None


@contextmanager
def run_collector() -> Iterator[Collector]:
    """Give a listening collector."""
    made = Collector()
    made.start()
    try:
        yield made
    finally:
        made.stop()
