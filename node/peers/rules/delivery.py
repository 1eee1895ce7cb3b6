"""The outcome of a message to another site: answered, refused, or not delivered and at which step."""

import socket
import ssl
from collections.abc import Iterator
from typing import Any, Literal

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal

DeliveryStep = Literal["address", "resolve", "connect", "tls", "protocol", "http", "answer", "clock"]
# The refusal of a message that has come over an iroh connection whose key the receiver does not know yet.
UNKNOWN_ENDPOINT_CODE = "unknown_endpoint"
HINTS: dict[str, str] = {
    "address": f"`{DMS} machines peers list` shows the sites that are known here; "
    f"`{DMS} machines join LINK` makes one known",
    "resolve": "check the name in the address",
    "connect": "check that the site is up, and that this is its port. If a router or a firewall is in the way, run "
    f"`{DMS} machines connection anywhere` on both sites; `{DMS} doctor` checks both directions",
    "tls": "its certificate must be the one in its signed record, or else be good for the name in the address; "
    "DMS_PEER_CA names further authorities",
    "protocol": "check that a DMS site is at this address and accepts messages at this inbox",
    "http": "check that a DMS site is at this address",
    "answer": "the other site may have done what was asked; ask again if that does no harm",
    "clock": "set the clocks: both sites should take their time from the network",
}


class ResponseBytes(bytes):
    """An answer whose transport knows its origin: the `host` that it dialled, and the IP address `source`."""

    host: str
    source: str

    @classmethod
    def from_origin(cls, data: bytes, host: str, source: str) -> ResponseBytes:
        """Return an answer with its origin."""
        response = cls(data)
        response.host, response.source = host.lower()[:255], source[:45]
        return response


class Unreachable(Refusal):
    """The message did not arrive, or nobody knows whether it did; `step` is the step that failed."""

    def __init__(
        self,
        step: DeliveryStep,
        detail: str,
        *,
        address: str = "",
        again: bool = False,
        lasting: bool = False,
        **more: Any,
    ) -> None:
        if address:
            more["address"] = address
        code, status = ("no_answer", 504) if step == "answer" else ("unreachable", 502)
        super().__init__(code, detail, status=status, hint=HINTS[step], step=step, **more)
        self.step = step
        # Whether sending the same message again is safe: it has certainly not been handled.
        self.again = again
        # Whether another try by this address would end the same way.
        self.lasting = lasting


class RefusedThere(Refusal):
    """The other site refuses, for the reason in `document`; `signed`: the site has signed the refusal."""

    def __init__(self, document: Any, who: str, *, signed: bool, status: int = 403) -> None:
        problem = document if isinstance(document, dict) else {}
        code = str(problem.get("type", "")).rpartition(":")[2] or "refused"
        detail = str(
            problem.get("detail") or problem.get("error") or problem.get("title") or "no reason given"
        )
        reasons = tuple(
            Reason(str(item.get("check", "")), str(item.get("message", "")), str(item.get("path", "")))
            for item in (problem.get("errors") or ())
            if isinstance(item, dict)
        )
        remote_status = problem.get("status")
        super().__init__(
            code[:64],
            f"{who} refuses: {detail}"[:2000],
            status=remote_status if isinstance(remote_status, int) and 400 <= remote_status < 600 else status,
            hint=str(problem.get("hint", ""))[:1000],
            reasons=reasons,
            by=who,
            signed=signed,
            **{name: problem[name] for name in ("capability", "now_ns", "expires_ns") if name in problem},
        )


def classify_connection_error(error: BaseException) -> DeliveryStep:
    """Return the step at which a connection failed, according to the causes of the exception."""
    for cause in iter_exception_causes(error):
        if isinstance(cause, socket.gaierror):
            return "resolve"
        if isinstance(cause, ssl.SSLError):
            return "tls"
    return "connect"


def is_unknown_host_error(error: BaseException) -> bool:
    """Say whether the name certainly does not exist. An outage of the name service does not prove that."""
    return any(
        isinstance(cause, socket.gaierror) and cause.errno == socket.EAI_NONAME
        for cause in iter_exception_causes(error)
    )


def iter_exception_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield the exception and its causes."""
    seen: BaseException | None = error
    while seen is not None:
        yield seen
        seen = seen.__cause__ or seen.__context__


def build_no_stream_refusal(site: str) -> Refusal:
    """Return the refusal for a terminal, a connection or a copy between sites that only libp2p connects."""
    # The fix is in the detail, because the errors of terminals and copies have no hint.
    return Refusal(
        "no_https",
        f"{site} is reached only over libp2p, which carries no terminals, connections, files or volumes; "
        f"run `{DMS} machines connection anywhere` on both sites, or give that site an HTTPS address",
        status=409,
    )
