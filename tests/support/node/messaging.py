"""A node with a root and an ordinary user, behaviors to call, and senders of envelopes."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from pydantic import Field

from capabilities import selectors
from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.services import add_root_anchor
from capabilities.token.rules import tokens
from dmsweb.accounts.services import create_user
from dmsweb.setup.steps import ensure_node
from node.actors import actor
from node.actors.registry import REGISTRY, Behavior, Call
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import EMPTY, Handle
from node.actors.rules.message import Message
from node.models import Node
from tests.support.cached_rows import load_cached_rows

NS = 1_000_000_000
DAY_NS = 86_400 * NS


class Ask(Message):
    """A request."""

    text: str = Field(alias="Text")
    times: int = Field(default=1, alias="Times", ge=1, le=10)


class Answer(Message):
    """A response."""

    text: str = Field(alias="Text")


def echo(call: Call, request: Ask) -> Answer:
    """Say the text as often as asked."""
    return Answer(text=request.text * request.times)


def breaks(call: Call, request: Ask) -> Answer:
    """Fail in a way that nobody expected."""
    raise ZeroDivisionError("secret of the implementation")


def who(call: Call, request: Message) -> Answer:
    """Say who asks."""
    return Answer(text=call.invoker.did)


@contextmanager
def behaviors(*entries: Behavior) -> Iterator[None]:
    """Register entries for the time of a test."""
    for entry in entries:
        REGISTRY.add(entry)
    try:
        yield
    finally:
        for entry in entries:
            del REGISTRY.entries[entry.path]


ECHO = Behavior("/test/echo", Ask, Answer, echo)
CHANGE = Behavior("/test/change", Ask, Answer, echo, changes=True)
BREAKS = Behavior("/test/breaks", Ask, Answer, breaks)
WHO = Behavior("/test/who", Message, Answer, who)
HEARD = Behavior("/broadcast/heard", Ask, Answer, echo, topic="/test/topic")
SLOW = Behavior("/test/slow", Ask, Answer, echo, max_ahead_s=7200.0)


@dataclass
class LocalSite:
    """One node and two people."""

    node: Node
    key: PrivateKey
    root: Identity
    person: Identity

    @property
    def handle(self) -> Handle:
        """How the node is addressed."""
        return Handle.from_key(self.key.public)


@contextmanager
def create_local_site() -> Iterator[LocalSite]:
    """Make the rows of a node, with nothing cached from another test's database."""
    try:
        with behaviors(ECHO, CHANGE, BREAKS, WHO, HEARD, SLOW):
            key, (node, root, person) = load_cached_rows("house", _rows)
            yield LocalSite(node, key, root, person)
    finally:
        actor.stop_local_actor()
        custody.clear_key_cache()
        selectors.clear_context_cache()


def _rows(key: PrivateKey) -> tuple[Node, Identity, Identity]:
    node = ensure_node(key, "here")
    return node, create_user("root", admin=True).identity, create_user("person").identity


@dataclass
class Sender:
    """Somebody with a key who sends envelopes."""

    key: PrivateKey = field(default_factory=PrivateKey.generate)
    nonce: int = field(default_factory=time.time_ns)

    @property
    def did(self) -> str:
        """The sender's DID."""
        return encode_did_key(self.key.public)

    def trusted(self) -> Sender:
        """Make the sender a root of the node."""
        add_root_anchor(self.did)
        return self

    def token(
        self, issuer: PrivateKey, path: str, *, action: str = "invoke", audience: str = "", **more
    ) -> bytes:
        """Return an encoded list with one token from `issuer`."""
        more.setdefault("expires_ns", time.time_ns() + DAY_NS)
        token = tokens.issue_token(
            issuer, action=action, subject=self.did, capabilities=(path,), audience=audience, **more
        )
        return tokens.TokenList((token,)).encode()

    def message(
        self, to: Handle | None, path: str, payload=None, *, cont: str = "/private/user/1", **more
    ) -> Envelope:
        """Return a signed message; `to` None for a broadcast."""
        self.nonce += 1
        more.setdefault("now_ns", time.time_ns())
        sender = more.pop("sender", None) or Handle.from_key(self.key.public, "user-1")
        draft = compose_envelope(
            to=EMPTY if to is None else to,
            behavior=path,
            sender=sender,
            payload=payload,
            nonce=self.nonce,
            reply_to=cont,
            **more,
        )
        return draft.sign(self.key)


def parse_reply(reply: Envelope | None) -> dict[str, Any]:
    """Return the JSON document in a reply."""
    assert reply is not None
    assert reply.verify()
    document: dict[str, Any] = json.loads(reply.message or b"{}")
    return document
