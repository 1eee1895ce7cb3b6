"""The actor protocol: one stream for each message, `actor/<inbox>/messages/0.0.1`, in both directions.

The answer to a request is a message of its own, on a stream that the other side opens. Its sender and its behavior
identify it. A receiver that refuses a request without a signed answer writes a problem in JSON on the stream of the
request. Nodes of the original neither write nor read there.
"""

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
from node.p2p.buckets import KeyedTokenBuckets
from node.peers.rules.delivery import RefusedThere, Unreachable
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.limits import MessageMemory
from workers.p2p.loop.links import LinkManager
from workers.p2p.loop.outside import SiteCallbacks, SiteResponse
from workers.p2p.loop.streams import LIBP2P_ERRORS, build_unreachable_error
from workers.p2p.rules import FrameError, FrameTooLargeError, prefix_with_length, read_prefixed_frame

logger = logging.getLogger(__name__)
PROBLEM_MAX_BYTES = 65_536


def format_inbox_protocol(inbox: str) -> str:
    """Return the name of the protocol for an inbox."""
    return f"actor/{inbox or ROOT_INBOX}/messages/0.0.1"


class ActorProtocol:
    """Receives and sends messages, and gives answers to those that wait for them."""

    def __init__(self, parts: HostComponents, links: LinkManager, calls: SiteCallbacks) -> None:
        self._host, self._links, self._calls = parts.host, links, calls
        self._response_channels: dict[tuple[str, str], trio.MemorySendChannel[bytes]] = {}
        self._inboxes: Counter[str] = Counter()
        self._open_by_peer: Counter[str] = Counter()
        self._rate_limits = KeyedTokenBuckets(
            NUMBERS.p2p_messages_of_peer_per_s,
            NUMBERS.p2p_messages_of_peer_burst,
            NUMBERS.p2p_connections_max,
        )
        self._memory = MessageMemory()
        self.penalize: Callable[[str, str], None] = lambda peer_id, check: None
        self.get_ban_remaining_s: Callable[[str], float] = lambda peer_id: 0.0
        self._handlers = trio.CapacityLimiter(NUMBERS.p2p_messages_at_once)
        self._sends = trio.CapacityLimiter(NUMBERS.p2p_sends_at_once)
        self.open_inbox(ROOT_INBOX)

    def open_inbox(self, inbox: str) -> None:
        """Accept messages to this inbox."""
        if not self._inboxes[inbox]:
            self._host.set_stream_handler(format_inbox_protocol(inbox), self.handle)
        self._inboxes[inbox] += 1

    def close_inbox(self, inbox: str) -> None:
        """Accept no more messages to this inbox, once each caller that opened it has closed it."""
        self._inboxes[inbox] -= 1
        if self._inboxes[inbox] <= 0:
            del self._inboxes[inbox]
            self._host.remove_stream_handler(format_inbox_protocol(inbox))

    @contextlib.contextmanager
    def expect_responses(
        self, peer_id: str, reply_to: str, inbox: str, limit: int = 1
    ) -> Iterator[trio.MemoryReceiveChannel[bytes]]:
        """Yield a channel of a peer's answers to `reply_to` in an inbox; of all peers' when `peer_id` is empty."""
        send, receive = trio.open_memory_channel[bytes](limit)
        self._response_channels[peer_id, reply_to] = send
        self.open_inbox(inbox)
        try:
            yield receive
        finally:
            self._response_channels.pop((peer_id, reply_to), None)
            self.close_inbox(inbox)

    async def handle(self, stream: Any) -> None:
        """Receive one message from a peer."""
        peer_id = str(stream.muxed_conn.peer_id)
        self._open_by_peer[peer_id] += 1
        try:
            if self._is_over_limit(peer_id):
                self.penalize(peer_id, "rate")
                # Each new stream costs a negotiation, so a banned peer that goes on loses its connection.
                await (stream.muxed_conn.close() if self.get_ban_remaining_s(peer_id) else stream.reset())
                return
            # A banned peer may still answer a question of this site.
            if self.get_ban_remaining_s(peer_id) > 0 and not any(
                who == peer_id for who, _ in self._response_channels
            ):
                await self._finish_stream(stream, self._build_ban_problem(peer_id))
                return
            await self._receive_message(stream, peer_id)
        except (*LIBP2P_ERRORS, trio.Cancelled) as error:
            with trio.CancelScope(shield=True), trio.move_on_after(1.0):
                await stream.reset()
            if isinstance(error, trio.Cancelled):
                raise
            logger.debug("a message of %s: %s", peer_id, error)
        finally:
            self._open_by_peer[peer_id] -= 1
            if not self._open_by_peer[peer_id]:
                del self._open_by_peer[peer_id]

    def _is_over_limit(self, peer_id: str) -> bool:
        """Say whether a peer sends more than it may, at once or in time."""
        limit = NUMBERS.p2p_messages_of_peer_at_once
        return (
            not self._rate_limits.get_bucket(peer_id).take(trio.current_time())
            or self._open_by_peer[peer_id] > limit
        )

    async def _receive_message(self, stream: Any, peer_id: str) -> None:
        with self._memory.limit_reads(
            _build_reader(stream), is_known=self._links.is_known_site(peer_id)
        ) as read:
            try:
                with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                    data = await read_prefixed_frame(read, NUMBERS.p2p_message_max_bytes)
            except FrameTooLargeError:
                self.penalize(peer_id, "size")
                raise
            except Refusal as busy:
                await self._finish_stream(stream, busy.to_problem())
                return
            if data is None:
                await stream.close()
                return
            site_response = await self._dispatch(data, peer_id)
        await self._finish_stream(stream, site_response.problem)
        if site_response.answer:
            await self._send_response(peer_id, data, site_response.answer)

    def _build_ban_problem(self, peer_id: str) -> dict[str, object]:
        detail = (
            f"{peer_id} is banned here for {self.get_ban_remaining_s(peer_id):.0f} s more: "
            "its messages are refused"
        )
        return Refusal("peer_banned", detail, status=429).to_problem()

    async def _finish_stream(self, stream: Any, problem: dict[str, object]) -> None:
        """End a question's stream with the problem, if there is one."""
        if problem:
            # A peer that has closed its side, as nodes of the original do, does not read this.
            with trio.fail_after(NUMBERS.p2p_ping_timeout_s):
                await stream.write(prefix_with_length(json.dumps(problem).encode()))
        await stream.close()

    async def _dispatch(self, data: bytes, peer_id: str) -> SiteResponse:
        try:
            document = json.loads(data)
            host, behavior = str(document["from"]["addr"]["host"]), str(document["be"])
        except ValueError, KeyError, TypeError, RecursionError:
            self.penalize(peer_id, "format")
            return SiteResponse(problem=Refusal("invalid_message", "this is not an envelope").to_problem())
        if host != peer_id:
            detail = f"the message is from {host[:100]}, this stream is from {peer_id}"
            return SiteResponse(
                problem=Refusal(
                    "invalid_message", detail, hint="a site sends only its own messages"
                ).to_problem()
            )
        waiting = self._response_channels.get((peer_id, behavior)) or self._response_channels.get(
            ("", behavior)
        )
        if waiting is not None:
            try:
                waiting.send_nowait(data)
            except trio.WouldBlock, trio.BrokenResourceError:
                logger.debug("an answer of %s came twice", peer_id)
            return SiteResponse()
        if self.get_ban_remaining_s(peer_id) > 0:
            return SiteResponse(problem=self._build_ban_problem(peer_id))
        call = functools.partial(self._calls.receive, data, peer_id)
        return await trio.to_thread.run_sync(call, limiter=self._handlers)

    async def _send_response(self, peer_id: str, request: bytes, response: bytes) -> None:
        """Send the answer to the peer that asked, over the existing connection: the peer may have no other address."""
        inbox = str(json.loads(request)["from"]["addr"].get("inbox") or ROOT_INBOX)
        try:
            stream = await self._open_stream(peer_id, inbox)
            with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                await stream.write(prefix_with_length(response))
                await stream.close()
        except (*LIBP2P_ERRORS, Unreachable) as error:
            logger.debug("an answer for %s cannot be sent: %s", peer_id, error)

    async def send_envelope(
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
        address = addresses[0] if addresses else f"/p2p/{peer_id}"
        try:
            document = json.loads(envelope)
            inbox = str(document["to"].get("addr", {}).get("inbox") or ROOT_INBOX)
            reply_to = str(document.get("opt", {}).get("cont", ""))
            own_inbox = str(document["from"]["addr"].get("inbox") or ROOT_INBOX)
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise Refusal("invalid_message", "the message to send is not an envelope") from None
        if len(envelope) > NUMBERS.p2p_message_max_bytes:
            raise Refusal(
                "message_too_large",
                f"message too large: {len(envelope)} bytes, at most {NUMBERS.p2p_message_max_bytes}",
                status=413,
            )
        await self._links.connect(peer_id, addresses, timeout_s=min(connect_s, timeout_s))
        responses = (
            self.expect_responses(peer_id, reply_to, own_inbox) if reply_to else contextlib.nullcontext()
        )
        async with self._sends:
            with responses as receive:
                stream = await self._write_envelope(peer_id, inbox, envelope, address)
                response = await self._wait_for_outcome(stream, receive, address, ends_at)
        if verb == "broadcast":
            return b"[" + response + b"]"
        return response or b"{}"

    async def _write_envelope(self, peer_id: str, inbox: str, envelope: bytes, address: str) -> Any:
        stream = await self._open_stream(peer_id, inbox, address)
        try:
            with trio.fail_after(NUMBERS.p2p_message_timeout_s):
                await stream.write(prefix_with_length(envelope))
                await stream.close_write()
        except LIBP2P_ERRORS as error:
            # The receiver ignores an incomplete message, so sending it again is safe.
            raise build_unreachable_error("connect", address, error, again=True) from None
        return stream

    async def _open_stream(self, peer_id: str, inbox: str, address: str = "") -> Any:
        try:
            with trio.fail_after(NUMBERS.p2p_ping_timeout_s):
                return await self._host.new_stream(ID.from_string(peer_id), [format_inbox_protocol(inbox)])
        except LIBP2P_ERRORS as error:
            if self._links.connections(peer_id):
                raise build_unreachable_error("protocol", address, error, again=True) from None
            raise build_unreachable_error("connect", address, error, again=True) from None

    async def _wait_for_outcome(
        self, stream: Any, responses: trio.MemoryReceiveChannel[bytes] | None, address: str, ends_at: float
    ) -> bytes:
        """Wait for the answer, or for a problem on the message's own stream, whichever comes first."""
        outcomes: list[bytes | Exception] = []
        with trio.move_on_at(ends_at):
            async with trio.open_nursery() as nursery:

                async def watch_stream() -> None:
                    try:
                        problem = await read_prefixed_frame(_build_reader(stream), PROBLEM_MAX_BYTES)
                    except LIBP2P_ERRORS as error:
                        # Either the connection has ended, or the other side has only closed this stream.
                        if responses is not None and not stream.muxed_conn.is_closed:
                            return
                        problem, reason = None, error
                        outcomes.append(build_unreachable_error("answer", address, reason, again=False))
                    else:
                        if problem is not None:
                            outcomes.append(_parse_refusal(problem, address))
                        elif responses is None:
                            outcomes.append(b"")
                        else:
                            return
                    nursery.cancel_scope.cancel()

                async def receive_response(channel: trio.MemoryReceiveChannel[bytes]) -> None:
                    outcomes.append(await channel.receive())
                    nursery.cancel_scope.cancel()

                nursery.start_soon(watch_stream)
                if responses is not None:
                    nursery.start_soon(receive_response, responses)
        with trio.CancelScope(shield=True), trio.move_on_after(1.0):
            try:
                await stream.close()
            except LIBP2P_ERRORS:
                logger.debug("closing a stream to %s", address)
        outcome = (
            outcomes[0]
            if outcomes
            else build_unreachable_error("answer", address, "the message has expired", again=False)
        )
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def _build_reader(stream: Any) -> Any:
    async def read(limit: int) -> bytes:
        try:
            return bytes(await stream.read(limit))
        except StreamEOF:
            return b""

    return read


def _parse_refusal(problem: bytes, address: str) -> Exception:
    try:
        document = json.loads(problem)
    except ValueError:
        return FrameError("the answer on the stream is not a problem document")
    status = document.get("status") if isinstance(document, dict) else None
    if status in (429, 503):
        detail = f"{address} takes no messages at the moment: {document.get('detail')}"
        return Unreachable("http", detail, address=address, again=True)
    return RefusedThere(document, f"the site at {address}", signed=False, status=status or 403)
