"""Many libp2p hosts in one loop: ours as a site runs them, with a made-up site behind each, and the bare library's."""

import functools
import os
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# Limits of one author and one neighbour guard a network; here one author says all there is to say.
os.environ.setdefault("DMS_GOSSIP_AUTHOR_PER_S", "1000")
os.environ.setdefault("DMS_GOSSIP_AUTHOR_BURST", "10000")
os.environ.setdefault("DMS_GOSSIP_PER_S", "2000")
os.environ.setdefault("DMS_GOSSIP_BURST", "20000")

import multiaddr
import trio
from libp2p.tools.anyio_service import background_trio_service

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.token.rules import tokens
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import EMPTY, Handle
from tests.support.services import find_free_port
from workers.p2p.control import HostControlClient
from workers.p2p.loop import main
from workers.p2p.loop.host import build_host, silence_library_logs
from workers.p2p.loop.outside import SiteResponse, WantedPeer
from workers.p2p.rules import HostSettings, list_announced_addresses

TOPIC = "/nunet/hello"
AT_ONCE = 8


@dataclass
class Site:
    """One of our hosts; `heard`: what came by gossip, and when it was taken in."""

    number: int
    folder: Path
    key: PrivateKey
    heard: dict[bytes, float] = field(default_factory=dict)
    addresses: tuple[str, ...] = ()
    up: trio.Event = field(default_factory=trio.Event)
    scope: trio.CancelScope | None = None
    plan: HostSettings | None = None
    nonce: int = 0

    def receive(self, data: bytes, peer_id: str) -> SiteResponse:
        """Answer what asks for an answer."""
        question = Envelope.parse(data)
        reply = question.reply({}, nonce=time.time_ns(), source=Handle.from_key(self.key.public))
        return SiteResponse(answer=reply.sign(self.key).to_json())

    def receive_gossip(self, data: bytes, peer_id: str) -> None:
        """Note when it came."""
        self.heard.setdefault(data, time.perf_counter())

    def wanted(self) -> Sequence[WantedPeer]:
        """Want nobody but the bootstrap list."""
        return ()

    def met(self, peer_id: str, addresses: Sequence[str]) -> bool:
        """Say nothing to who is met."""
        return False

    def notify_peers_changed(self) -> None:
        """Tell nobody."""

    def record_addresses(self, addresses: Sequence[str]) -> None:
        """Note where it listens."""
        self.addresses = tuple(addresses)
        trio.from_thread.run_sync(self.up.set)

    @property
    def peer_id(self) -> str:
        """The host's id."""
        return self.key.public.peer_id()

    @functools.cached_property
    def control(self) -> HostControlClient:
        """The connections to the host, which a site's processes keep, too."""
        return HostControlClient(self.folder / str(self.number))

    async def ask(self, what: str, body: bytes = b"", **more: Any) -> Any:
        """Ask the host, as another process of a site does."""
        question = {"ask": what, "timeout_s": 10.0} | more
        return (await trio.to_thread.run_sync(lambda: self.control.ask(question, body, timeout_s=10.0)))[0]

    def question(self, to: Site) -> bytes:
        """Return a question to another one, signed."""
        self.nonce += 1
        asked = compose_envelope(
            to=Handle.from_key(to.key.public),
            behavior="/x",
            sender=Handle.from_key(self.key.public),
            nonce=self.nonce,
            now_ns=time.time_ns(),
            payload={},
            timeout_s=30.0,
            reply_to=f"/dms/actor/replyto/{self.nonce}",
        )
        return asked.sign(self.key).to_json()

    def envelope(self, lifetime_s: float = 60.0) -> bytes:
        """Return a hello, signed."""
        self.nonce += 1
        token = tokens.issue_token(
            self.key,
            action="broadcast",
            subject=encode_did_key(self.key.public),
            capabilities=["/broadcast"],
            topics=["/nunet"],
            expires_ns=time.time_ns() + 600 * 1_000_000_000,
        )
        return (
            compose_envelope(
                to=EMPTY,
                behavior="/broadcast/hello",
                sender=Handle.from_key(self.key.public),
                nonce=self.nonce,
                now_ns=time.time_ns(),
                payload={},
                timeout_s=lifetime_s,
                topic=TOPIC,
                capabilities=tokens.TokenList((token,)).encode(),
            )
            .sign(self.key)
            .to_json()
        )


class Sites:
    """Hosts in one loop; each may be ended and started anew."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.folder, self.nursery = folder, nursery
        self.all: list[Site] = []

    async def make(self, bootstrap: Sequence[str] = ()) -> Site:
        """Return a host that is up."""
        seed, number = secrets.token_bytes(32), len(self.all)
        site = Site(number, self.folder, PrivateKey(KeyType.Ed25519, seed))
        site.plan = HostSettings(
            seed, (f"/ip4/127.0.0.1/tcp/{find_free_port()}",), bootstrap=tuple(bootstrap)
        )
        self.all.append(site)
        await self.start(site)
        return site

    async def start(self, site: Site) -> None:
        """Start a host and wait until it listens."""
        site.up = trio.Event()
        self.nursery.start_soon(self._within, site)
        await site.up.wait()

    async def _within(self, site: Site) -> None:
        assert site.plan
        plan = site.plan
        with trio.CancelScope() as site.scope:
            await main.run(
                plan,
                site,
                self.folder / str(site.number),
                lambda peer: list_announced_addresses(plan.listen, peer, []),
            )


def fresh_key() -> PrivateKey:
    """Return a new key."""
    return PrivateKey(KeyType.Ed25519, secrets.token_bytes(32))


async def until(true: Callable[[], Awaitable[bool]], timeout_s: float, every_s: float = 0.1) -> float:
    """Return after how many seconds it was so; TimeoutError when it was not."""
    begun = time.perf_counter()
    while not await true():
        if time.perf_counter() - begun > timeout_s:
            raise TimeoutError(f"not so within {timeout_s:.0f} s")
        await trio.sleep(every_s)
    return time.perf_counter() - begun


@asynccontextmanager
async def bare(count: int, neighbours: int) -> AsyncIterator[list[Any]]:
    """Give hosts of the library alone, of the same parts and settings, all subscribed; each has dialled up to
    `neighbours` of those before it, by chance."""
    import random

    from libp2p.pubsub.pubsub import Pubsub
    from libp2p.pubsub.pubsub_notifee import PubsubNotifee

    silence_library_logs()
    draw = random.Random(1)  # noqa: S311 - a graph of a bench
    async with AsyncExitStack() as stack:
        hosts: list[Any] = []
        for _ in range(count):
            where = f"/ip4/127.0.0.1/tcp/{find_free_port()}"
            parts = build_host(HostSettings(secrets.token_bytes(32), (where,)))
            network = parts.host.get_network()
            # Our own part does not run here, and would have whoever connects wait for it.
            network.notifees = [
                notifee for notifee in network.notifees if not isinstance(notifee, PubsubNotifee)
            ]
            pubsub: Any = Pubsub(parts.host, parts.router, strict_signing=True)
            await stack.enter_async_context(parts.host.run(listen_addrs=[multiaddr.Multiaddr(where)]))
            await stack.enter_async_context(background_trio_service(pubsub))
            await stack.enter_async_context(background_trio_service(parts.router))
            await pubsub.wait_until_ready()
            hosts.append((parts.host, pubsub, await pubsub.subscribe(TOPIC), where))
        for number, (host, *_) in enumerate(hosts):
            others = hosts[:number]
            for other, _, _, where in draw.sample(others, min(neighbours, len(others))):
                await host.get_network().dial_addr(multiaddr.Multiaddr(where), other.get_id())
        yield hosts


def ended(scenario: Callable[[list[Any]], Any]) -> Any:
    """Run one scenario to its end; how the library's hosts go down together is not what is measured."""
    found: list[Any] = []
    try:
        trio.run(scenario, found)
    except BaseException:
        if not found:
            raise
    return found[0]


async def connected(sites: Sites, count: int) -> list[Site]:
    """Return so many hosts that have found their neighbours; all know of the first alone when they start."""
    first = await sites.make()
    while len(sites.all) < count:
        # All of them share one loop: some at a time, or their connections wait for each other.
        for _ in range(min(AT_ONCE, count - len(sites.all))):
            await sites.make(first.addresses[:1])
        await until(functools.partial(have_neighbours, sites.all), 120.0, 1.0)
    return sites.all


async def have_neighbours(sites: list[Site]) -> bool:
    """Say whether each of these is connected with as many others as it wants."""
    wanted = min(len(sites) - 1, NUMBERS.p2p_neighbours)
    return all([len((await site.ask("peers"))["peers"]) >= wanted for site in sites])


async def joined(sites: list[Site]) -> bool:
    """Say whether each of these knows of all whom it is connected with that they want the topic."""
    rows = [(await site.ask("peers"))["peers"] for site in sites]
    return all(row and all(TOPIC in row["topics"] for row in row.values()) for row in rows)
