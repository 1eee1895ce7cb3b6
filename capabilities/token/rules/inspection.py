"""Lists the links of a token's chain, each with its validation errors."""

from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypedDict

from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.chains import describe_withdrawal, validate_chain_link, verify_token_signature
from capabilities.token.rules.token_format import Token, TokenError


class LinkDocument(TypedDict):
    """One link of a chain as JSON. `holds` is true if it is valid; otherwise `faults` lists the errors."""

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
class InspectedLink:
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
            "expires_at": ns_to_datetime(token.expires_ns).isoformat(),
            "key": token.key,
            "holds": not self.faults,
            "faults": list(self.faults),
        }


def inspect_token_chain(token: Token, now_ns: int, revoked: Container[str] = ()) -> tuple[InspectedLink, ...]:
    """Return every link from the token to the root of its chain, with its validation errors.

    `revoked` holds the keys of revoked tokens. For a revocation, only the signature is checked.
    """
    return tuple(
        InspectedLink(position, link, tuple(_iter_link_problems(link, position, now_ns, revoked)))
        for position, link in enumerate(token.iter_chain())
    )


def _iter_link_problems(link: Token, position: int, now_ns: int, revoked: Container[str]) -> Iterator[str]:
    if link.action != "revoke":
        if link.expires_ns < now_ns:
            yield f"it expired at {ns_to_datetime(link.expires_ns):%Y-%m-%d %H:%M:%S} UTC"
        if link.depth and position > link.depth:
            yield f"its depth allows {link.depth} more links, and there are {position}"
        if withdrawal := describe_withdrawal(link, revoked):
            yield f"it is {withdrawal}"
    with _collect_token_errors() as problems:
        verify_token_signature(link)
    yield from problems
    if link.action != "revoke" and link.chain is not None:
        with _collect_token_errors() as problems:
            validate_chain_link(link, link.chain)
        yield from problems


@contextmanager
def _collect_token_errors() -> Iterator[list[str]]:
    problems: list[str] = []
    try:
        yield problems
    except TokenError as error:
        problems.append(error.detail.removeprefix("not authorized: "))
