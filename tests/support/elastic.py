"""A real HTTP server that takes bulk requests and answers each line as Elasticsearch documents it.

https://www.elastic.co/docs/api/doc/elasticsearch/operation/operation-bulk
"""

from __future__ import annotations

import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

SHUT = "action_request_validation_exception"
ERRORS = {
    400: ("document_parsing_exception", "[1:9] failed to parse field [code] of type [long]"),
    429: ("es_rejected_execution_exception", "rejected execution of primary operation"),
    503: ("unavailable_shards_exception", "[dms][0] primary shard is not active"),
}


class Elastic:
    """A data stream: it takes `create` alone, and each id once.

    `verdicts`: status of the next answers for a line that says this, then it is taken. `lost`: how many answers do
    not arrive although the lines were taken. `limit`: bytes that one request may have.
    """

    def __init__(self) -> None:
        self.taken: dict[str, dict[str, Any]] = {}
        self.verdicts: dict[str, list[int]] = {}
        self.lost = 0
        self.limit = 10_000_000
        self.requests: list[int] = []
        self.tries: Counter[str] = Counter()
        mine = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                mine.answer(self)

            def log_message(self, format: str, *args: object) -> None:
                return

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True

    @property
    def url(self) -> str:
        """The address of the data stream."""
        return f"http://127.0.0.1:{self.server.server_address[1]}/logs-dms-default"

    @property
    def messages(self) -> list[str]:
        """What the lines say that it has."""
        return [str(line["message"]) for line in self.taken.values()]

    def answer(self, asked: BaseHTTPRequestHandler) -> None:
        """Take what is to be taken, and say what became of each line."""
        content = asked.rfile.read(int(asked.headers["Content-Length"]))
        if len(content) > self.limit:
            self._send(asked, 413, {"error": {"type": "too_large", "reason": "over the limit"}})
            return
        parts = [json.loads(part, parse_constant=_no_json) for part in content.decode().splitlines()]
        items = [self._take(action, line) for action, line in zip(parts[::2], parts[1::2], strict=True)]
        self.requests.append(len(items))
        if self.lost:
            self.lost -= 1
            asked.close_connection = True
            return
        failed = any("error" in next(iter(item.values())) for item in items)
        self._send(asked, 200, {"took": 1, "errors": failed, "items": items})

    def _take(self, action: dict[str, Any], line: dict[str, Any]) -> dict[str, Any]:
        ((kind, about),) = action.items()
        name, message = about["_id"], str(line["message"])
        self.tries[message] += 1
        if kind != "create":
            reason = "only write ops with an op_type of create are allowed in data streams"
            return {kind: {"_id": name, "status": 400, "error": {"type": SHUT, "reason": reason}}}
        if self.verdicts.get(message):
            status = self.verdicts[message].pop(0)
            error = dict(zip(("type", "reason"), ERRORS[status], strict=True))
            return {kind: {"_id": name, "status": status, "error": error}}
        if name in self.taken:
            conflict = {"type": "version_conflict_engine_exception", "reason": "document already exists"}
            return {kind: {"_id": name, "status": 409, "error": conflict}}
        self.taken[name] = line
        return {kind: {"_id": name, "status": 201, "result": "created"}}

    def _send(self, asked: BaseHTTPRequestHandler, status: int, document: dict[str, Any]) -> None:
        content = json.dumps(document).encode()
        asked.send_response(status)
        asked.send_header("Content-Length", str(len(content)))
        asked.end_headers()
        asked.wfile.write(content)


def _no_json(text: str) -> None:
    raise ValueError(f"{text} is no JSON")


@contextmanager
def run_elastic() -> Iterator[Elastic]:
    """Give a listening one."""
    made = Elastic()
    thread = threading.Thread(target=made.server.serve_forever, args=(0.05,), daemon=True)
    thread.start()
    try:
        yield made
    finally:
        made.server.shutdown()
        made.server.server_close()
        thread.join()
