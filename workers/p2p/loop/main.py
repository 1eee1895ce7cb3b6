"""The trio loop: runs one libp2p host from start to end, and answers questions of the site's other processes."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import multiaddr
import trio
from libp2p.tools.anyio_service import background_trio_service

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.multiaddr import extract_peer_id, multiaddr_check
from workers.p2p.loop import control
from workers.p2p.loop.actor_protocol import Messages
from workers.p2p.loop.broadcasts.gossip import Gossip
from workers.p2p.loop.broadcasts.replies import ReplyCollector, ReplySender
from workers.p2p.loop.changes import ChangeWatch
from workers.p2p.loop.connections.hole_punching import Punching
from workers.p2p.loop.connections.links import Links
from workers.p2p.loop.connections.relays import Relay
from workers.p2p.loop.connections.streams import close_connections
from workers.p2p.loop.host import Parts, build_host, quiet_logs
from workers.p2p.loop.members import Members
from workers.p2p.loop.outside import Calls
from workers.p2p.loop.selectors import dht_rows, observed_rows, peer_rows, score_rows
from workers.p2p.loop.tunnels import Tunnels
from workers.p2p.rules.settings import Plan

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class Loop:
    """One host with its parts, which answer the questions of other processes."""

    parts: Parts
    links: Links
    messages: Messages
    gossip: Gossip
    members: Members
    punching: Punching
    replies: ReplyCollector
    tunnels: Tunnels

    async def asked(self, head: dict[str, Any], body: bytes) -> tuple[dict[str, Any], bytes]:
        """Answer a question of another process of the site."""
        ask = head.get("ask")
        if ask == "carry":
            answer = await self._carry(head, body)
            return {
                "source": self.links.source(extract_peer_id(str(head["address"]).strip().rstrip("/")))
            }, answer
        if ask == "connect":
            address = multiaddr_check(str(head["address"]), peer=True)
            timeout_s = float(head["timeout_s"])
            await self.links.connect(extract_peer_id(address), [address], timeout_s=timeout_s)
            return {"rtt_ms": await self.links.ping(extract_peer_id(address))}, b""
        if ask == "publish":
            await self.gossip.publish(str(head["topic"]), body)
            return {}, b""
        if ask == "gather":
            return {}, await self.replies.gather(body, float(head["timeout_s"]))
        if ask == "peers":
            return {"peers": peer_rows(self.parts, self.links, self.gossip)}, b""
        if ask == "members":
            return {"members": self.members.rows()}, b""
        if ask == "observed":
            return {"observed": observed_rows(self.parts)}, b""
        if ask == "dht":
            return {"peers": dht_rows(self.parts)}, b""
        if ask == "score":
            return {"score": score_rows(self.links, self.gossip)}, b""
        if ask == "counts":
            counts = [[*key, count] for key, count in sorted(self.gossip.counts.items())]
            return {"gossip": counts}, b""
        raise Refusal("bad_question", f"the libp2p host does not know {ask!r}")

    async def _carry(self, head: dict[str, Any], body: bytes) -> bytes:
        address = multiaddr_check(str(head["address"]), peer=True)
        return await self.messages.carry(
            extract_peer_id(address),
            [address],
            body,
            str(head["verb"]),
            float(head["timeout_s"]),
            float(head.get("connect_s", NUMBERS.peer_connect_timeout_s)),
        )


async def run(plan: Plan, calls: Calls, path: Path, announced: Callable[[str], tuple[str, ...]]) -> None:
    """Run the host until it is cancelled or fails. `announced`: returns the addresses that peers are told.

    A cancelled host says goodbye to the members before its connections close.
    """
    quiet_logs()
    # A thread that computes can hold up the loop for this long after each of the loop's system calls.
    sys.setswitchinterval(NUMBERS.p2p_switch_s)
    parts = build_host(plan)
    # All handlers exist before a peer can connect: a peer that finds a protocol missing does not ask for it again.
    links = Links(parts, calls, plan.bootstrap)
    addresses = announced(links.own)
    Relay(parts.host, links.knows, links.direct, carries=plan.relay)
    punching = Punching(parts.host, links.knows)
    links.relayed = punching.again
    members = Members(parts, links, plan.seed, addresses[0] if addresses else "", plan.members)
    links.members = members.wanted
    gossip, messages = Gossip(parts, calls, plan.scores), Messages(parts, links, calls)
    messages.blamed, messages.banned_s = gossip.blamed, gossip.banned_s
    links.greeted = gossip.greeted
    gossip.reply = ReplySender(messages, members.there, gossip.counts).send
    links.banned_s = members.banned_s = gossip.banned_s
    replies = ReplyCollector(messages, gossip, lambda: max(members.there(), len(links.connected())))
    loop = Loop(
        parts, links, messages, gossip, members, punching, replies, Tunnels(parts, links, path.parent)
    )
    async with trio.open_nursery() as nursery:
        hosting = trio.CancelScope(shield=True)

        async def hosted() -> None:
            try:
                with hosting:
                    await _host(loop, plan, calls, path, addresses, lambda: announced(links.own))
            finally:
                await close_connections(parts.host.get_network())

        nursery.start_soon(hosted)
        try:
            await trio.sleep_forever()
        finally:
            ends_at = trio.current_time() + NUMBERS.member_goodbye_s
            try:
                with trio.CancelScope(deadline=ends_at, shield=True):
                    await members.goodbye()
            except Exception:
                logger.exception("saying goodbye to the members")
            finally:
                hosting.cancel()


async def _host(
    loop: Loop,
    plan: Plan,
    calls: Calls,
    path: Path,
    addresses: tuple[str, ...],
    announced: Callable[[], tuple[str, ...]],
) -> None:
    parts, links, members = loop.parts, loop.links, loop.members
    listen = [multiaddr.Multiaddr(address) for address in plan.listen]
    async with (
        parts.host.run(listen_addrs=listen),
        background_trio_service(parts.pubsub),
        background_trio_service(parts.router),
        background_trio_service(parts.dht),
        background_trio_service(loop.punching),
        trio.open_nursery() as nursery,
    ):
        if not parts.host.get_network().listeners:
            # The library does not report this itself.
            raise Refusal("cannot_listen", f"the libp2p host cannot listen on {', '.join(plan.listen)}")
        # Whatever its settings say, the library would dial all peers that it has heard of when a connection ends.
        await parts.host.get_network().auto_connector.stop()
        await parts.pubsub.wait_until_ready()
        await nursery.start(control.serve, path, loop.asked, loop.tunnels)
        nursery.start_soon(parts.host.get_peerstore().start_cleanup_task, 60)
        nursery.start_soon(loop.gossip.run)
        nursery.start_soon(members.run)
        await trio.to_thread.run_sync(calls.listening, addresses)
        logger.info("the libp2p host listens on %s", ", ".join(addresses))
        nursery.start_soon(links.run)
        nursery.start_soon(_watch_addresses, addresses, announced, members, calls)
        nursery.start_soon(ChangeWatch(links, loop.gossip, members, calls).run)
        end = links.watch_local_network() if plan.mdns else None
        try:
            await trio.sleep_forever()
        finally:
            if end is not None:
                end()


async def _watch_addresses(
    before: tuple[str, ...], announced: Callable[[], tuple[str, ...]], members: Members, calls: Calls
) -> None:
    """Tell the site and the other members whenever this machine's addresses change."""
    while True:
        await trio.sleep(NUMBERS.p2p_addresses_look_s)
        addresses = announced()
        if addresses == before:
            continue
        before = addresses
        logger.info("the libp2p host is now at %s", ", ".join(addresses))
        members.moved(addresses[0] if addresses else "")
        await trio.to_thread.run_sync(calls.listening, addresses)
