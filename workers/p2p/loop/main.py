"""The trio loop: runs one libp2p host, answers the site's other processes, and reports changes of its peers."""

import functools
import json
import logging
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import multiaddr
import trio
from libp2p.tools.anyio_service import background_trio_service

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from node.peers.rules.multiaddr import extract_peer_id, multiaddr_check
from workers.p2p.control import (
    BODY_MAX_BYTES,
    GRACE_S,
    HEAD_MAX_BYTES,
    encode_control_message,
    serialize_failure,
)
from workers.p2p.loop.actor_protocol import ActorProtocol
from workers.p2p.loop.broadcast_replies import ReplyCollector, ReplySender
from workers.p2p.loop.gossip import Gossip
from workers.p2p.loop.host import HostComponents, build_host, silence_library_logs
from workers.p2p.loop.links import LinkManager
from workers.p2p.loop.outside import SiteCallbacks
from workers.p2p.loop.selectors import (
    build_connected_peer_rows,
    build_dht_rows,
    build_score_rows,
    list_observed_addresses,
)
from workers.p2p.loop.streams import LIBP2P_ERRORS, close_connections
from workers.p2p.rules import FrameError, HostSettings, ReadAhead, read_prefixed_frame

logger = logging.getLogger(__name__)
RequestHandler = Callable[[dict[str, Any], bytes], Awaitable[tuple[dict[str, Any], bytes]]]
BACKLOG = 64
# Outcomes of gossip messages that say nothing new: they happen every few seconds.
USUAL = frozenset({"published", "accept", "duplicate"})


@dataclass(slots=True)
class HostLoop:
    """One host with its parts, which answer the questions of other processes."""

    parts: HostComponents
    links: LinkManager
    messages: ActorProtocol
    gossip: Gossip
    replies: ReplyCollector

    async def handle_request(self, head: dict[str, Any], body: bytes) -> tuple[dict[str, Any], bytes]:
        """Answer a question of another process of the site."""
        command = head.get("ask")
        if command == "carry":
            response = await self._carry(head, body)
            return {
                "source": self.links.get_remote_ip(extract_peer_id(str(head["address"]).strip().rstrip("/")))
            }, response
        if command == "connect":
            address = multiaddr_check(str(head["address"]), peer=True)
            timeout_s = float(head["timeout_s"])
            await self.links.connect(extract_peer_id(address), [address], timeout_s=timeout_s)
            return {"rtt_ms": await self.links.ping(extract_peer_id(address))}, b""
        if command == "publish":
            await self.gossip.publish(str(head["topic"]), body)
            return {}, b""
        if command == "gather":
            return {}, await self.replies.gather(body, float(head["timeout_s"]))
        if command == "peers":
            return {"peers": build_connected_peer_rows(self.parts, self.links, self.gossip)}, b""
        if command == "observed":
            return {"observed": list_observed_addresses(self.parts)}, b""
        if command == "dht":
            return {"peers": build_dht_rows(self.parts)}, b""
        if command == "score":
            return {"score": build_score_rows(self.links, self.gossip)}, b""
        if command == "counts":
            counts = [[*key, count] for key, count in sorted(self.gossip.counts.items())]
            return {"gossip": counts}, b""
        raise Refusal("bad_question", f"the libp2p host does not know {command!r}")

    async def _carry(self, head: dict[str, Any], body: bytes) -> bytes:
        address = multiaddr_check(str(head["address"]), peer=True)
        return await self.messages.send_envelope(
            extract_peer_id(address),
            [address],
            body,
            str(head["verb"]),
            float(head["timeout_s"]),
            float(head.get("connect_s", NUMBERS.peer_connect_timeout_s)),
        )


async def run(
    host_settings: HostSettings,
    calls: SiteCallbacks,
    path: Path,
    list_addresses: Callable[[str], tuple[str, ...]],
) -> None:
    """Run the host until it is cancelled or fails. `list_addresses`: returns the addresses that peers are told."""
    silence_library_logs()
    # A thread that computes can hold up the loop for this long after each of the loop's system calls.
    sys.setswitchinterval(NUMBERS.p2p_switch_s)
    parts = build_host(host_settings)
    # All handlers exist before a peer can connect: a peer that finds a protocol missing does not ask for it again.
    links = LinkManager(parts, calls, host_settings.bootstrap)
    gossip, messages = Gossip(parts, calls, host_settings.scores), ActorProtocol(parts, links, calls)
    messages.penalize, messages.get_ban_remaining_s = gossip.penalize, gossip.get_ban_remaining_s
    links.on_greeted, links.get_ban_remaining_s = gossip.credit_hello, gossip.get_ban_remaining_s
    gossip.reply = ReplySender(messages, links.count_peers, gossip.counts).send
    replies = ReplyCollector(messages, gossip, lambda: len(links.list_connected_peers()))
    loop = HostLoop(parts, links, messages, gossip, replies)
    try:
        await _run_host(loop, host_settings, calls, path, lambda: list_addresses(links.own))
    finally:
        await close_connections(parts.host.get_network())


async def _run_host(
    loop: HostLoop,
    host_settings: HostSettings,
    calls: SiteCallbacks,
    path: Path,
    list_addresses: Callable[[], tuple[str, ...]],
) -> None:
    parts, links = loop.parts, loop.links
    listen = [multiaddr.Multiaddr(address) for address in host_settings.listen]
    async with (
        parts.host.run(listen_addrs=listen),
        background_trio_service(parts.pubsub),
        background_trio_service(parts.router),
        background_trio_service(parts.dht),
        trio.open_nursery() as nursery,
    ):
        if not parts.host.get_network().listeners:
            # The library does not report this itself.
            raise Refusal(
                "cannot_listen", f"the libp2p host cannot listen on {', '.join(host_settings.listen)}"
            )
        # Whatever its settings say, the library would dial all peers that it has heard of when a connection ends.
        await parts.host.get_network().auto_connector.stop()
        await parts.pubsub.wait_until_ready()
        await nursery.start(serve_control_socket, path, loop.handle_request)
        nursery.start_soon(parts.host.get_peerstore().start_cleanup_task, 60)
        nursery.start_soon(loop.gossip.run)
        addresses = list_addresses()
        await trio.to_thread.run_sync(calls.record_addresses, addresses)
        logger.info("the libp2p host listens on %s", ", ".join(addresses))
        nursery.start_soon(links.run)
        nursery.start_soon(_watch_addresses, addresses, list_addresses, calls)
        nursery.start_soon(ChangeWatch(links, loop.gossip, calls).run)
        stop_watching = links.watch_local_network() if host_settings.mdns else None
        try:
            await trio.sleep_forever()
        finally:
            if stop_watching is not None:
                stop_watching()


async def _watch_addresses(
    before: tuple[str, ...],
    list_addresses: Callable[[], tuple[str, ...]],
    calls: SiteCallbacks,
) -> None:
    """Tell the site whenever this machine's addresses change."""
    while True:
        await trio.sleep(NUMBERS.p2p_addresses_look_s)
        addresses = list_addresses()
        if addresses == before:
            continue
        before = addresses
        logger.info("the libp2p host is now at %s", ", ".join(addresses))
        await trio.to_thread.run_sync(calls.record_addresses, addresses)


async def serve_control_socket(
    path: Path,
    handler: RequestHandler,
    *,
    task_status: Any = trio.TASK_STATUS_IGNORED,
) -> None:
    """Answer on the socket, for ever. Only processes of the site can open it, because its folder is private."""
    path.unlink(missing_ok=True)
    with trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        await listener.bind(str(path))
        path.chmod(0o600)
        inode = os.stat(path).st_ino  # noqa: PTH116
        listener.listen(BACKLOG)
        task_status.started()
        try:
            # `serve_listeners` goes on after moments in which this process can open no more files.
            await trio.serve_listeners(
                functools.partial(_serve_connection, handler), [trio.SocketListener(listener)]
            )
        finally:
            # The path may belong to the socket of another host by now.
            if path.exists() and path.stat().st_ino == inode:
                path.unlink()


async def _serve_connection(handler: RequestHandler, stream: trio.SocketStream) -> None:
    read = ReadAhead(stream.receive_some).read
    try:
        while True:
            head = await read_prefixed_frame(read, HEAD_MAX_BYTES)
            if head is None:
                return
            body = await read_prefixed_frame(read, BODY_MAX_BYTES)
            request = json.loads(head)
            await stream.send_all(
                encode_control_message(*await _build_response(request, body or b"", handler))
            )
    except (OSError, trio.BrokenResourceError, FrameError, ValueError) as error:
        logger.debug("a process of this site went away: %s", error)


async def _build_response(
    head: dict[str, Any], body: bytes, handler: RequestHandler
) -> tuple[dict[str, Any], bytes]:
    timeout_s = float(head.get("timeout_s", NUMBERS.envelope_expiry_s))
    try:
        # The limit inside `handler` is shorter, and its failure says more.
        with trio.fail_after(timeout_s + GRACE_S / 2):
            return await handler(head, body)
    except trio.TooSlowError:
        return serialize_failure(Unreachable("answer", f"no answer within {timeout_s:.0f} s")), b""
    except Refusal as refusal:
        return serialize_failure(refusal), b""
    except Exception as error:
        logger.exception("asked for %s", head.get("ask"))
        return serialize_failure(error), b""


class ChangeWatch:
    """Compares the state every `p2p_tell_s` seconds. A change that is undone in between goes unnoticed."""

    def __init__(self, links: LinkManager, gossip: Gossip, calls: SiteCallbacks) -> None:
        self._links, self._gossip, self._calls = links, gossip, calls

    async def run(self) -> None:
        """Tell the site about changes, for ever."""
        before = self._take_snapshot()
        while True:
            await trio.sleep(NUMBERS.p2p_tell_s)
            now = self._take_snapshot()
            if now == before:
                continue
            before = now
            try:
                await trio.to_thread.run_sync(self._calls.notify_peers_changed)
            except LIBP2P_ERRORS:
                logger.exception("telling the site what has changed")

    def _take_snapshot(self) -> Hashable:
        now = time.time()
        return (
            frozenset(self._links.list_connected_peers()),
            frozenset(
                row.peer for row in self._gossip.scores.list_scores_to_store(now) if row.is_banned(now)
            ),
            sum(count for (_, outcome), count in self._gossip.counts.items() if outcome not in USUAL),
        )
