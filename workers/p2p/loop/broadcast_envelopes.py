"""Envelopes in the form in which `node.p2p.admission` reads them."""

import time
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from capabilities.token.rules.chains import ChainCache, implies, verify_token
from capabilities.token.rules.tokens import TokenError, TokenList
from node.actors.rules.envelope import Envelope, EnvelopeError
from node.p2p.admission import REVOCATION, BroadcastHeader


class BroadcastInspector:
    """Reads one message after the other, and keeps the last one for further questions about it."""

    def __init__(self) -> None:
        self._last: tuple[bytes, Envelope] | None = None
        # The same revocation arrives in messages of several sites.
        self._revocations = ChainCache(NUMBERS.gossip_revocations_kept)

    def read(self, data: bytes) -> BroadcastHeader:
        """Return the broadcast in `data`; ValueError when it is not one."""
        envelope = Envelope.parse(data)
        if not envelope.broadcast:
            raise ValueError("it is not a broadcast")
        self._last = (data, envelope)
        return BroadcastHeader(envelope.sender.id_did, envelope.topic, envelope.expires_ns / NS)

    def describe_missing_capability(self, data: bytes, header: BroadcastHeader) -> str:
        """Return why no token allows this broadcast; empty when one does. Signatures are checked later."""
        envelope = self._parse_cached(data)
        try:
            tokens = TokenList.parse(envelope.capabilities).tokens
        except TokenError as error:
            return error.detail
        for token in tokens:
            if token.subject != header.author or token.action == "revoke":
                continue
            if any(implies(topic, header.topic) for topic in token.topics) and any(
                implies(path, envelope.behavior) for path in token.capabilities
            ):
                return ""
        return (
            f"no token lets {header.author[:100]} broadcast {envelope.behavior[:100]} on {header.topic[:100]}"
        )

    def has_valid_signature(self, data: bytes, header: BroadcastHeader) -> bool:
        """Say whether the author has signed the envelope."""
        try:
            self._parse_cached(data).verify()
        except EnvelopeError:
            return False
        return True

    def describe_invalid_content(self, data: bytes, header: BroadcastHeader) -> str:
        """Return what is wrong with the revocations in a message, such as a false signature; else an empty text."""
        if header.topic != REVOCATION:
            return ""
        now_ns = time.time_ns()
        try:
            payload: Any = self._parse_cached(data).payload()
            tokens = TokenList.from_document(
                payload.get("Token") if isinstance(payload, dict) else None
            ).tokens
            if len(tokens) > NUMBERS.gossip_revocations_max:
                return f"{len(tokens)} revocations, at most {NUMBERS.gossip_revocations_max} in one message"
            for token in tokens:
                if token.action != "revoke":
                    return f"{token.key} is a {token.action} token, not a revocation"
                if token.expires_ns >= now_ns:
                    verify_token(token, now_ns=now_ns, cache=self._revocations)
        except Refusal as error:
            return error.detail
        return ""

    def _parse_cached(self, data: bytes) -> Envelope:
        if self._last is not None and self._last[0] is data:
            return self._last[1]
        return Envelope.parse(data)
