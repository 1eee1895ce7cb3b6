"""The endpoints that other sites call: those for signed envelopes, and the one that measures bandwidth.

Callers need no account: the signature and the tokens of an envelope decide what it may do.
"""

from typing import TypedDict

from django.http import HttpResponse
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import extend_schema
from rest_framework.permissions import AllowAny
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from capabilities.caller import get_caller_address
from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.rules.refusal import Refusal
from dmsweb.api.limits import Application, Receive, Scope, Send, read_with_timeout, send_asgi_json
from node.actors.actor import get_local_actor
from node.actors.invocation import receive
from node.actors.refusal_limiter import RefusalLimiter
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import HandleDocument
from node.actors.rules.limits import compute_rate_limit_key
from node.actors.rules.shapes import build_annotation_schema
from node.peers.services.broadcasts import gather_broadcast_replies

REFUSAL_LIMITER = RefusalLimiter(NUMBERS.refusals_per_s, NUMBERS.refusals_burst)
ENVELOPE = {"application/json": OpenApiTypes.OBJECT}

PATH = "/api/v1/actor/width"
MEASUREMENTS = SharedSupply("measurements", "widths_at_once", "rate_limit_exceeded", "try again soon")


class EnvelopeOptions(TypedDict, total=False):
    """When a message expires, the behavior to reply to, and the topic of a broadcast."""

    exp: int
    cont: str
    topic: str


# An envelope as JSON, with `msg`, `cap` and `sig` in base64. It is empty if the behavior does not reply.
Reply = TypedDict(
    "Reply",
    {
        "to": HandleDocument,
        "be": str,
        "from": HandleDocument,
        "nonce": int,
        "opt": EnvelopeOptions,
        "msg": str | None,
        "cap": str,
        "sig": str,
        "traceparent": str,
    },
    total=False,
)


class Sent(TypedDict):
    """The confirmation that an envelope is delivered."""

    message: str


class Expired(TypedDict):
    """The response to a message that has expired before its reply."""

    error: str


class ActorView(APIView):
    """An endpoint for everybody, which ignores logins and API tokens."""

    authentication_classes = ()
    permission_classes = (AllowAny,)


class HandleView(ActorView):
    """The address of this node's actor."""

    @extend_schema(operation_id="actor_handle", responses={200: build_annotation_schema(HandleDocument)})
    def get(self, request: Request) -> Response:
        """Return the root actor's handle."""
        return Response(get_local_actor().handle.document())


class SendView(ActorView):
    """Send one envelope to this node."""

    @extend_schema(
        operation_id="actor_send", request=ENVELOPE, responses={200: build_annotation_schema(Sent)}
    )
    def post(self, request: Request) -> HttpResponse:
        """Deliver the envelope. The response only confirms the delivery."""
        return respond_to_envelope(request, "send")


class InvokeView(ActorView):
    """Send one envelope to this node and wait for its reply."""

    @extend_schema(
        operation_id="actor_invoke",
        request=ENVELOPE,
        responses={200: build_annotation_schema(Reply), 408: build_annotation_schema(Expired)},
    )
    def post(self, request: Request) -> HttpResponse:
        """Return the signed reply envelope, which may contain a refusal.

        The status is 408 if the message expires first.
        """
        return respond_to_envelope(request, "invoke")


class BroadcastView(ActorView):
    """Send one broadcast and collect the replies."""

    @extend_schema(
        operation_id="actor_broadcast",
        request=ENVELOPE,
        responses={200: build_annotation_schema(list[Reply])},
    )
    def post(self, request: Request) -> HttpResponse:
        """Return the reply envelopes of this node and of the sites that answer before the message expires."""
        return respond_to_envelope(request, "broadcast")


def respond_to_envelope(request: Request, command: str) -> HttpResponse:
    """Answer with the raw bytes of the envelope: parsing and writing them again could break its signature."""
    status, body = deliver_posted_envelope(command, request.body, get_caller_address(request))
    return HttpResponse(body, status=status, content_type="application/json")


def deliver_posted_envelope(command: str, body: bytes, address: str) -> tuple[int, bytes]:
    """Deliver one envelope; return the HTTP status and the body of the answer. Raises Refusal."""
    envelope = Envelope.parse(body)
    if command == "invoke" and not envelope.reply_to:
        raise Refusal(
            "invalid_message",
            "invalid message: no behavior to reply to",
            hint="set opt.cont, or use /api/v1/actor/send",
        )
    if command == "broadcast" and not envelope.broadcast:
        raise Refusal(
            "invalid_message",
            "message is not a broadcast message",
            hint="leave `to` empty and set opt.topic",
            error="message is not a broadcast message",
        )
    reply = receive(envelope, remote_addr=address, patience=REFUSAL_LIMITER)
    if command == "send":
        return 200, b'{"message":"message sent"}'
    if command == "broadcast":
        replies = [] if reply is None else [reply]
        if reply is not None and not reply.problem:
            replies += gather_broadcast_replies(envelope)
        return 200, b"[" + b",".join(reply_envelope.to_json() for reply_envelope in replies) + b"]"
    if reply is None:
        return 200, b"{}"
    if reply.problem == "request_timeout":
        return 408, b'{"error":"request timeout"}'
    return 200, reply.to_json()


class BandwidthProbeMiddleware:
    """ASGI middleware that reads the body of a POST to `PATH` to its end, and answers with `{"bytes": N}`."""

    def __init__(self, application: Application, within_s: float = NUMBERS.request_body_timeout_s) -> None:
        self._application = application
        self._within_s = within_s

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a measurement, or pass the request on."""
        if scope["type"] != "http" or scope["path"] != PATH or scope["method"] != "POST":
            await self._application(scope, receive, send)
            return
        try:
            with await MEASUREMENTS.ahold_slot((compute_rate_limit_key((scope.get("client") or ("",))[0]),)):
                count = await read_with_timeout(_count_body_bytes(receive), self._within_s)
        except Refusal as refusal:
            await send_asgi_json(send, refusal.status, refusal.to_problem(), b"application/problem+json")
            return
        if count is not None:
            await send_asgi_json(send, 200, {"bytes": count}, b"application/json")


async def _count_body_bytes(receive: Receive) -> int | None:
    """Return the number of bytes (`BodyLimit` limits it), or None if the sender has disconnected."""
    count = 0
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        count += len(message.get("body", b""))
        if not message.get("more_body"):
            return count
