"""A computer without a site, which joins with a link and sends requests as the endpoint passes them on."""

import json
from dataclasses import dataclass, field
from typing import Any

from asgiref.sync import async_to_sync
from asgiref.testing import ApplicationCommunicator

from capabilities.key.rules.keys import PrivateKey
from capabilities.services import apply_api_scope
from dmsweb.accounts.token.services import authenticate_api_token
from dmsweb.asgi import endpoint_router
from node.actors import invocation
from node.actors.rules.handle import Handle
from node.guests.rules import JOIN, build_computer_proof_bytes
from node.models import Computer
from node.peers.rules.invitations import POOL, InvitationLink
from tests.support.node.invitations import create_invitation
from tests.support.node.messaging import Sender, parse_reply
from tests.support.web.socket_client import PATIENCE_S, Socket
from workers.iroh.control import SENDER_HEADER, format_computer_sender

Headers = list[tuple[bytes, bytes]]


@dataclass
class Response:
    status: int
    headers: Headers
    body: bytes

    def get_header(self, name: bytes) -> str:
        return ", ".join(value.decode() for key, value in self.headers if key.lower() == name)

    @property
    def problem_code(self) -> str:
        return str(json.loads(self.body)["type"]).rpartition(":")[2]


@async_to_sync
async def send_through_endpoint(
    senders: list[str], method: str, path: str, body: bytes = b"", headers: Headers | None = None
) -> Response:
    path, _, query = path.partition("?")
    scope = {
        "type": "http",
        "scheme": "http",
        "method": method,
        "path": path,
        "raw_path": path.encode(),
        "query_string": query.encode(),
        "headers": [
            *((SENDER_HEADER, sender.encode()) for sender in senders),
            (b"content-length", b"%d" % len(body)),
            *(headers or []),
        ],
    }
    connection = ApplicationCommunicator(endpoint_router, scope)
    await connection.send_input({"type": "http.request", "body": body})
    start = await connection.receive_output(PATIENCE_S)
    parts = [await connection.receive_output(PATIENCE_S)]
    while parts[-1].get("more_body"):
        parts.append(await connection.receive_output(PATIENCE_S))
    await connection.wait(PATIENCE_S)
    return Response(start["status"], start["headers"], b"".join(part.get("body", b"") for part in parts))


@async_to_sync
async def is_websocket_accepted(sender: str, path: str, headers: Headers | None = None) -> bool:
    socket = Socket(endpoint_router, path, [(SENDER_HEADER, sender.encode()), *(headers or [])])
    if is_accepted := await socket.connect():
        await socket.disconnect()
    return is_accepted


def create_pool_link(here, **payload) -> InvitationLink:
    return create_invitation(here, Can=[POOL], Want=[POOL], **payload)


@dataclass
class Laptop:
    key: PrivateKey = field(default_factory=PrivateKey.generate)
    token: str = ""

    @property
    def endpoint_key(self) -> str:
        return self.key.public.raw.hex()

    @property
    def sender(self) -> str:
        return format_computer_sender(self.endpoint_key)

    @property
    def row(self) -> Computer:
        return Computer.objects.get(endpoint_key=self.endpoint_key)

    def build_join_envelope(self, here, link: InvitationLink, **changes) -> bytes:
        proof = self.key.sign(build_computer_proof_bytes(link.did, link.holder))
        payload = {"Key": self.endpoint_key, "Proof": proof.hex(), "Name": "lena", "Computer": "air.local"}
        sender = Handle.from_key(link.key.public)
        return Sender(link.key).message(here.handle, JOIN, payload | changes, sender=sender).to_json()

    def join(self, here, link: InvitationLink, **changes) -> dict[str, Any]:
        """Return the response, or the problem document."""
        response = parse_reply(invocation.receive(self.build_join_envelope(here, link, **changes)))
        self.token = response.get("Token", self.token)
        return response

    def invoke(self, path: str, **payload) -> dict[str, Any]:
        return invoke_with_token(self.token, path, **payload)


def invoke_with_token(text: str, path: str, **payload) -> dict[str, Any]:
    token = authenticate_api_token(text)
    identity = apply_api_scope(token.user.identity, token.scope)
    return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()
