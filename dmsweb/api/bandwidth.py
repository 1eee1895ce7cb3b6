"""The endpoint with which other sites measure the bandwidth to this one. It counts bytes and stores none."""

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.rules.refusal import Refusal
from dmsweb.api.limits import Application, Receive, Scope, Send, read_with_timeout, send_asgi_json
from node.actors.rules.limits import compute_rate_limit_key

PATH = "/api/v1/actor/width"
MEASUREMENTS = SharedSupply("measurements", "widths_at_once", "rate_limit_exceeded", "try again soon")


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
