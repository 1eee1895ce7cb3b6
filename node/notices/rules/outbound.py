"""A notice as it leaves the site, its signature as a Standard Webhook, and the pauses between tries."""

import base64
import hmac
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s

SECRET_PREFIX: Final = "whsec_"  # noqa: S105 - the specification's prefix
SECRET_BYTES: Final = 32
# The type of the letter that the test button sends.
TEST: Final = "test"


@dataclass(frozen=True, slots=True)
class OutboundNotice:
    """The content of a delivery. `id` is the same for every try and every channel."""

    id: str
    kind: str
    title: str
    text: str
    url: str
    site: str
    to: str
    at: datetime
    trouble: bool

    @property
    def subject(self) -> str:
        """The title for people who hear from several sites."""
        return f"[{self.site}] {self.title}"

    @property
    def body(self) -> str:
        """The text with its link."""
        return "\n\n".join(part for part in (self.text or self.title, self.url) if part)

    def payload(self) -> bytes:
        """Return the body of a webhook."""
        data = {
            "id": self.id,
            "title": self.title,
            "text": self.text,
            "url": self.url,
            "site": self.site,
            "to": self.to,
        }
        return json.dumps({"type": self.kind, "timestamp": self.at.isoformat(), "data": data}).encode()


@dataclass(frozen=True, slots=True)
class DeliveryTarget:
    """Where a delivery goes: a mailbox or an address, and the secrets that sign a webhook."""

    address: str = field(repr=False)
    secrets: tuple[str, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class DeliveryOutcome:
    """The outcome of one try, in words that hold no secret.

    `gone`: the receiver wants no more. `final`: it will never take this letter. `wait_s`: it asks for this pause.
    """

    taken: bool
    said: str
    gone: bool = False
    wait_s: float = 0.0
    final: bool = False


def format_signing_secret(randomness: bytes) -> str:
    """Return a signing secret in the form that the specification's libraries read."""
    return SECRET_PREFIX + base64.b64encode(randomness).decode()


def build_signed_webhook_headers(
    notice: OutboundNotice, secrets: Iterable[str], now: datetime
) -> dict[str, str]:
    """Return the headers of one try, with a signature by each secret."""
    stamp = str(int(now.timestamp()))
    content = f"{notice.id}.{stamp}.".encode() + notice.payload()
    keys = (base64.b64decode(secret.removeprefix(SECRET_PREFIX)) for secret in secrets)
    signatures = (base64.b64encode(hmac.digest(key, content, "sha256")).decode() for key in keys)
    return {
        "webhook-id": notice.id,
        "webhook-timestamp": stamp,
        "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
    }


def compute_delivery_backoff_s(tries: int, retry_after_s: float = 0.0) -> float:
    """Return the pause after so many tries. It doubles each time, and a receiver may ask for a longer one."""
    pause_s = compute_backoff_s(tries - 1, NUMBERS.notice_retry_s)
    return min(max(pause_s, retry_after_s), NUMBERS.notice_retry_max_s)
