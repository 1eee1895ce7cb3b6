"""The actor protocol: one stream for each message, `actor/<inbox>/messages/0.0.1`, in both directions.

The answer to a request is a message of its own, on a stream that the other side opens. Its sender and its behavior
identify it. A receiver that refuses a request without a signed answer writes a problem in JSON on the stream of the
request. Nodes of the original neither write nor read there.
"""

from __future__ import annotations

import contextlib
import functools
import json
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import trio
from libp2p.network.stream.exceptions import StreamEOF
from libp2p.peer.id import ID

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.actors.rules.handle import ROOT_INBOX
from node.network.buckets import KeyedTokenBuckets
from node.peers.rules.delivery import RefusedThere, Unreachable
from workers.p2p.loop.connections.failures import FAULTS, failed
from workers.p2p.loop.connections.links import Links
from workers.p2p.loop.host import Parts
from workers.p2p.loop.limits import MessageMemory
from workers.p2p.loop.outside import Calls, Said
from workers.p2p.rules.framing import FrameFault, frame_read, framed

logger = logging.getLogger(__name__)
PROBLEM_MAX_BYTES = 65_536


def protocol_of(inbox: str) -> str:
    """Return the name of the protocol for an inbox."""
    return f"actor/{inbox or ROOT_INBOX}/messages/0.0.1"


class Messages:
    """Receives and sends messages, and gives answers to those that wait for them."""

    def __init__(self, parts: Parts, links: Links, calls: Calls) -> None:
        self._host, self._links, self._calls = parts.host, links, calls
        self._answers: dict[tuple[str, str], trio.MemorySendChannel[bytes]] = {}
        self._inboxes: Counter[str] = Counter()
        self._of_peer: Counter[str] = Counter()
        self._paces = KeyedTokenBuckets(
            NUMBERS.p2p_messages_of_peer_per_s,
            NUMBERS.p2p_messages_of_peer_burst,
            NUMBERS.p2p_connections_max,
        )
        self._room = MessageMemory()
        self.blamed: Callable[[str, str], None] = lambda peer_id, check: None
        self.banned_s: Callable[[str], float] = lambda peer_id: 0.0
        self._handlers = trio.CapacityLimiter(NUMBERS.p2p_messages_at_once)
        self._sends = trio.CapacityLimiter(NUMBERS.p2p_sends_at_once)
        self.open_inbox(ROOT_INBOX)

    def open_inbox(self, inbox: str) -> None:
        """Accept messages to this inbox."""
        if not self._inboxes[inbox]:
            self._host.set_stream_handler(protocol_of(inbox), self.handle)
        self._inboxes[inbox] += 1

    def close_inbox(self, inbox: str) -> None:
        """Accept no more messages to this inbox, once each caller that opened it has closed it."""
        self._inboxes[inbox] -= 1
        if self._inboxes[inbox] <= 0:
            del self._inboxes[inbox]
            self._host.remove_stream_handler(protocol_of(inbox))

    @contextlib.contextmanager
    def awaited(
        self, peer_id: str, reply_to: str, inbox: str, most: int = 1
    ) -> Iterator[trio.MemoryReceiveChannel[bytes]]:
        """Yield a channel of a peer's answers to `reply_to` in an inbox; of all peers' when `peer_id` is empty."""
        send, receive = trio.open_memory_channel[bytes](most)
        self._answers[peer_id, reply_to] = send
        self.open_inbox(inbox)
        try:
            yield receive
        finally:
            self._answers.pop((peer_id, reply_to), None)
            self.close_inbox(inbox)

    async def handle(self, stream: Any) -> None:
        """Receive one message from a peer."""
        peer_id = str(stream.muxed_conn.peer_id)
        self._of_peer[peer_id] += 1
        try:
            if self._too_many(peer_id):
                self.blamed(peer_id, "rate")
                # Each new stream costs a negotiation, so a banned peer that goes on loses its connection.
                await (stream.muxed_conn.close() if self.banned_s(peer_id) else stream.reset())
                return
            # A banned peer may still answer a question of this site.
            if self.banned_s(peer_id) > 0 and not any(who == peer_id for who, _ in self._answers):
                await self._told(stream, self._banned(peer_id))
                return
            await self._taken(stream, peer_id)
        except (*FAULTS, trio.Cancelled) as fault:
            with trio.CancelScope(shield=True), trio.move_on_after(1.0):
                await stream.reset()
            if isinstance(fault, trio.Cancelled):
                raise
            logger.debug("a message of %s: %s", peer_id, fault)
        finally:
            self._of_peer[peer_id] -= 1
            if not self._of_peer[peer_id]:
                del self._of_peer[peer_id]

    def _too_many(self, peer_id: str) -> bool:
        """Say whether a peer sends more than it may, at once or in time."""
        most = NUMBERS.p2p_messages_of_peer_at_once
        return not self._paces.get_bucket(peer_id).take(trio.current_time()) or self._of_peer[peer_id] > most

    async def _taken(self, stream: Any, peer_id: str) -> None:
        with self._room.reading(_reader(stream), known=self._links.knows(peer_id)) as read:
            try:
                with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                    data = await frame_read(read, NUMBERS.p2p_message_max_bytes)
            except FrameFault:
                self.blamed(peer_id, "size")
                raise
            except Refusal as busy:
                await self._told(stream, busy.to_problem())
                return
            if data is None:
                await stream.close()
                return
            said = await self._said(data, peer_id)
        await self._told(stream, said.problem)
        if said.answer:
            await self._answer(peer_id, data, said.answer)

    def _banned(self, peer_id: str) -> dict[str, object]:
        detail = f"{peer_id} is banned here for {self.banned_s(peer_id):.0f} s more: its messages are refused"
        return Refusal("peer_banned", detail, status=429).to_problem()

    async def _told(self, stream: Any, problem: dict[str, object]) -> None:
        """End a question's stream with the problem, if there is one."""
        if problem:
            # A peer that has closed its side, as nodes of the original do, does not read this.
            with trio.fail_after(NUMBERS.p2p_ping_timeout_s):
                await stream.write(framed(json.dumps(problem).encode()))
        await stream.close()

    async def _said(self, data: bytes, peer_id: str) -> Said:
        try:
            document = json.loads(data)
            host, behavior = str(document["from"]["addr"]["host"]), str(document["be"])
        except (ValueError, KeyError, TypeError, RecursionError):
            self.blamed(peer_id, "format")
            return Said(problem=Refusal("invalid_message", "this is not an envelope").to_problem())
        if host != peer_id:
            detail = f"the message is from {host[:100]}, this stream is from {peer_id}"
            return Said(
                problem=Refusal(
                    "invalid_message", detail, hint="a site sends only its own messages"
                ).to_problem()
            )
        waiting = self._answers.get((peer_id, behavior)) or self._answers.get(("", behavior))
        if waiting is not None:
            try:
                waiting.send_nowait(data)
            except (trio.WouldBlock, trio.BrokenResourceError):
                logger.debug("an answer of %s came twice", peer_id)
            return Said()
        if self.banned_s(peer_id) > 0:
            return Said(problem=self._banned(peer_id))
        call = functools.partial(self._calls.receive, data, peer_id)
        return await trio.to_thread.run_sync(call, limiter=self._handlers)

    async def _answer(self, peer_id: str, question: bytes, answer: bytes) -> None:
        """Send the answer to the peer that asked, over the existing connection: the peer may have no other address."""
        inbox = str(json.loads(question)["from"]["addr"].get("inbox") or ROOT_INBOX)
        try:
            stream = await self._opened(peer_id, inbox)
            with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                await stream.write(framed(answer))
                await stream.close()
        except (*FAULTS, Unreachable) as fault:
            logger.debug("an answer for %s cannot be sent: %s", peer_id, fault)

    async def carry(
        self,
        peer_id: str,
        addresses: list[str],
        envelope: bytes,
        verb: str,
        timeout_s: float,
        connect_s: float,
    ) -> bytes:
        """Send the envelope and return the answer; `verb` as in `node.outside.Transport`."""
        ends_at = trio.current_time() + timeout_s
        named = addresses[0] if addresses else f"/p2p/{peer_id}"
        try:
            document = json.loads(envelope)
            inbox = str(document["to"].get("addr", {}).get("inbox") or ROOT_INBOX)
            reply_to = str(document.get("opt", {}).get("cont", ""))
            own_inbox = str(document["from"]["addr"].get("inbox") or ROOT_INBOX)
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
            raise Refusal("invalid_message", "the message to send is not an envelope") from None
        if len(envelope) > NUMBERS.p2p_message_max_bytes:
            raise Refusal(
                "message_too_large",
                f"message too large: {len(envelope)} bytes, at most {NUMBERS.p2p_message_max_bytes}",
                status=413,
            )
        await self._links.connect(peer_id, addresses, timeout_s=min(connect_s, timeout_s))
        answers = self.awaited(peer_id, reply_to, own_inbox) if reply_to else contextlib.nullcontext()
        async with self._sends:
            with answers as receive:
                stream = await self._written(peer_id, inbox, envelope, named)
                answer = await self._outcome(stream, receive, named, ends_at)
        if verb == "broadcast":
            return b"[" + answer + b"]"
        return answer or b"{}"

    async def _written(self, peer_id: str, inbox: str, envelope: bytes, named: str) -> Any:
        stream = await self._opened(peer_id, inbox, named)
        try:
            with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                await stream.write(framed(envelope))
                await stream.close_write()
        except FAULTS as fault:
            # The receiver ignores an incomplete message, so sending it again is safe.
            raise failed("connect", named, fault, again=True) from None
        return stream

    async def _opened(self, peer_id: str, inbox: str, named: str = "") -> Any:
        try:
            with trio.fail_after(NUMBERS.p2p_ping_timeout_s):
                return await self._host.new_stream(ID.from_string(peer_id), [protocol_of(inbox)])
        except FAULTS as fault:
            if self._links.connections(peer_id):
                raise failed("protocol", named, fault, again=True) from None
            raise failed("connect", named, fault, again=True) from None

    async def _outcome(
        self, stream: Any, answers: trio.MemoryReceiveChannel[bytes] | None, named: str, ends_at: float
    ) -> bytes:
        """Wait for the answer, or for a problem on the message's own stream, whichever comes first."""
        found: list[bytes | Exception] = []
        with trio.move_on_at(ends_at):
            async with trio.open_nursery() as nursery:

                async def look() -> None:
                    try:
                        problem = await frame_read(_reader(stream), PROBLEM_MAX_BYTES)
                    except FAULTS as fault:
                        # Either the connection has ended, or the other side has only closed this stream.
                        if answers is not None and not stream.muxed_conn.is_closed:
                            return
                        problem, why = None, fault
                        found.append(failed("answer", named, why, again=False))
                    else:
                        if problem is not None:
                            found.append(_refused(problem, named))
                        elif answers is None:
                            found.append(b"")
                        else:
                            return
                    nursery.cancel_scope.cancel()

                async def hear(channel: trio.MemoryReceiveChannel[bytes]) -> None:
                    found.append(await channel.receive())
                    nursery.cancel_scope.cancel()

                nursery.start_soon(look)
                if answers is not None:
                    nursery.start_soon(hear, answers)
        with trio.CancelScope(shield=True), trio.move_on_after(1.0):
            try:
                await stream.close()
            except FAULTS:
                logger.debug("closing a stream to %s", named)
        end = found[0] if found else failed("answer", named, "the message has expired", again=False)
        if isinstance(end, Exception):
            raise end
        return end


def _reader(stream: Any) -> Any:
    async def read(most: int) -> bytes:
        try:
            return bytes(await stream.read(most))
        except StreamEOF:
            return b""

    return read


def _refused(problem: bytes, named: str) -> Exception:
    try:
        document = json.loads(problem)
    except ValueError:
        return FrameFault("the answer on the stream is not a problem document")
    status = document.get("status") if isinstance(document, dict) else None
    if status in (429, 503):
        detail = f"{named} takes no messages at the moment: {document.get('detail')}"
        return Unreachable("http", detail, address=named, again=True)
    return RefusedThere(document, f"the site at {named}", signed=False, status=status or 403)
