"""Real servers on loopback that receive notices: one for webhooks, one for mail. Each can go down and come back."""

import json
import socket
import ssl
import threading
from dataclasses import dataclass
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

from aiosmtpd.controller import Controller
from standardwebhooks import Webhook

HOST = "127.0.0.1"


@dataclass(frozen=True)
class WebhookRequest:
    """A request, and the status that it got. The names of `headers` are in lower case."""

    path: str
    headers: dict[str, str]
    body: bytes
    status: int

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def document(self) -> Any:
        return json.loads(self.body)

    def verified(self, secret: str) -> Any:
        """Return the body if the specification's own library accepts the signature; raise otherwise."""
        return Webhook(secret).verify(self.body, self.headers)


class WebhookReceiver:
    """Answers with `status` and `headers`. While `slow` is set, it sends its answer a byte at a time, without end."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.tls = tls
        self.got: list[WebhookRequest] = []
        self.status, self.port, self.slow = 204, 0, False
        self.headers: dict[str, str] = {}
        self._server: ThreadingHTTPServer | None = None
        self._down = threading.Event()

    @property
    def url(self) -> str:
        return f"http{'s' if self.tls else ''}://{HOST}:{self.port}/hook"

    def up(self) -> None:
        """Listen, on the same port as before."""
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                headers = {name.lower(): value for name, value in self.headers.items()}
                status = receiver.status
                receiver.got.append(WebhookRequest(self.path, headers, body, status))
                if receiver.slow:
                    return receiver._trickle(self.connection)
                self.send_response(status)
                for name, value in (receiver.headers | {"Content-Length": "0"}).items():
                    self.send_header(name, value)
                return self.end_headers()

            def log_message(self, *args: Any) -> None:
                """Keep the output of tests clean."""

        self._down.clear()
        self._server = ThreadingHTTPServer((HOST, self.port), Handler)
        self.port = self._server.server_port
        if self.tls:
            self._server.socket = self.tls.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=[0.02], daemon=True).start()

    def _trickle(self, link: socket.socket) -> None:
        try:
            link.sendall(b"HTTP/1.1 200 OK\r\nX-Slow: ")
            while not self._down.wait(0.05):
                link.sendall(b"x")
        except OSError:
            return

    def down(self) -> None:
        """Refuse connections."""
        self._down.set()
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def __enter__(self) -> Self:
        self.up()
        return self

    def __exit__(self, *_: object) -> None:
        self.down()


class MailReceiver:
    """An SMTP server without TLS. It keeps each mail, and then answers with `reply`."""

    def __init__(self) -> None:
        self.got: list[EmailMessage] = []
        self.reply = "250 OK"
        self._server: Controller | None = None
        with socket.create_server((HOST, 0)) as free:
            self.port: int = free.getsockname()[1]

    @property
    def settings(self) -> dict[str, Any]:
        """The request to /dms/site/settings/set that makes a site use this server."""
        return {"mail_host": HOST, "mail_port": self.port, "mail_tls": False}

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:  # noqa: N802 - aiosmtpd's name
        self.got.append(message_from_bytes(envelope.content, EmailMessage, policy=policy.default))
        return self.reply

    def up(self) -> None:
        """Listen, on the same port as before."""
        self._server = Controller(self, hostname=HOST, port=self.port, server_hostname="localhost")
        self._server.start()

    def down(self) -> None:
        """Refuse connections."""
        if self._server is not None:
            self._server.stop()
            self._server = None

    def __enter__(self) -> Self:
        self.up()
        return self

    def __exit__(self, *_: object) -> None:
        self.down()
