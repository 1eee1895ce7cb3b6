"""Inspection of a token: each link of its chain with its faults."""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypedDict

from capabilities.rules.times import moment_of
from capabilities.token.rules.chains import check_link, check_signature, withdrawn
from capabilities.token.rules.token_format import Token, TokenFault


class LinkDocument(TypedDict):
    """One link of a chain as JSON, with its faults if it does not hold."""

    position: int
    action: str
    issuer: str
    subject: str
    audience: str
    topics: list[str]
    capabilities: list[str]
    depth: int
    expires: int
    expires_at: str
    key: str
    holds: bool
    faults: list[str]


@dataclass(frozen=True, slots=True)
class Link:
    """A link of a chain. The token itself has the `position` 0. A valid link has no `faults`."""

    position: int
    token: Token
    faults: tuple[str, ...]

    def document(self) -> LinkDocument:
        """Return the link as a JSON object. `expires` is in nanoseconds, and `expires_at` is the same as a time."""
        token = self.token
        return {
            "position": self.position,
            "action": token.action,
            "issuer": token.issuer,
            "subject": token.subject,
            "audience": token.audience,
            "topics": list(token.topics),
            "capabilities": list(token.capabilities),
            "depth": token.depth,
            "expires": token.expires_ns,
            "expires_at": moment_of(token.expires_ns).isoformat(),
            "key": token.key,
            "holds": not self.faults,
            "faults": list(self.faults),
        }


def links(token: Token, now_ns: int, revoked: Container[str] = ()) -> tuple[Link, ...]:
    """Return every link from the token to the root of its chain with its faults.

    `revoked` holds the keys of revoked tokens. For a revocation, only its signature is checked.
    """
    return tuple(
        Link(position, link, tuple(_faults(link, position, now_ns, revoked)))
        for position, link in enumerate(token.links())
    )


def _faults(link: Token, position: int, now_ns: int, revoked: Container[str]) -> Iterator[str]:
    if link.action != "revoke":
        if link.expires_ns < now_ns:
            yield f"it expired at {moment_of(link.expires_ns):%Y-%m-%d %H:%M:%S} UTC"
        if link.depth and position > link.depth:
            yield f"its depth allows {link.depth} more links, and there are {position}"
        if how := withdrawn(link, revoked):
            yield f"it is {how}"
    with _told() as said:
        check_signature(link)
    yield from said
    if link.action != "revoke" and link.chain is not None:
        with _told() as said:
            check_link(link, link.chain)
        yield from said


@contextmanager
def _told() -> Iterator[list[str]]:
    said: list[str] = []
    try:
        yield said
    except TokenFault as fault:
        said.append(fault.detail.removeprefix("not authorized: "))
