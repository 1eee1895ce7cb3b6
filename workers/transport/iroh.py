"""The transport over iroh: the same HTTP requests as over HTTPS, each on its own stream of the site's endpoint."""

import http.client
import time

from capabilities.config.numbers import NUMBERS
from node.peers.rules.delivery import UNKNOWN_ENDPOINT_CODE, RefusedThere, Unreachable
from workers.iroh.control import FIRST_BYTES_MAX, EndpointClient
from workers.transport.https import measure_upload_kbps, read_bounded_body, require_success

PIECE_BYTES = 65_536
# How messages name the other side. A key would tell a person nothing.
SITE = "the other end of the iroh connection"


class IrohTransport:
    """Sends through the site's endpoint. Thread-safe."""

    def __init__(self, endpoint: EndpointClient) -> None:
        self._endpoint = endpoint

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Post the envelope and return the response."""
        return self._request("POST", address, f"/actor/{verb}", timeout_s, connect_s, envelope)

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Return the handle of the site's node."""
        return self._request("GET", address, "/actor/handle", timeout_s, NUMBERS.peer_connect_timeout_s)

    def measure_bandwidth_kbps(self, address: str, timeout_s: float) -> float:
        """Measure the bandwidth with data that the other site discards."""
        return measure_upload_kbps(
            lambda data, left_s: self._request("POST", address, "/actor/width", left_s, left_s, data),
            timeout_s,
        )

    def _request(
        self,
        method: str,
        address: str,
        path: str,
        timeout_s: float,
        connect_s: float,
        body: bytes = b"",
    ) -> bytes:
        deadline = time.monotonic() + timeout_s
        request = (
            f"{method} /api/v1{path} HTTP/1.1\r\nHost: tunnel\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        ).encode() + body
        first_bytes, rest = request[:FIRST_BYTES_MAX], request[FIRST_BYTES_MAX:]
        with self._endpoint.open_tunnel(address, min(connect_s, timeout_s), first_bytes) as tunnel:
            tunnel.settimeout(max(0.01, deadline - time.monotonic()))
            try:
                if rest:
                    tunnel.sendall(rest)
                with http.client.HTTPResponse(tunnel, method=method) as response:
                    response.begin()
                    pieces = iter(lambda: response.read1(PIECE_BYTES), b"")
                    content = read_bounded_body(pieces, SITE, deadline)
            except TimeoutError:
                detail = f"{SITE} did not answer within {timeout_s:.0f} s"
                raise Unreachable("answer", detail, address=address) from None
            except (OSError, http.client.HTTPException) as error:
                raise Unreachable("answer", f"the iroh connection broke: {error}", address=address) from None
        try:
            return require_success(response.status, content, SITE)
        except RefusedThere as refusal:
            if refusal.code != UNKNOWN_ENDPOINT_CODE:
                raise
            # Our next hello introduces the key, and the site has not handled the message.
            raise Unreachable("protocol", refusal.detail, address=address, again=True) from None
