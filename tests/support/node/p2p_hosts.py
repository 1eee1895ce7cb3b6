"""A libp2p host as a site runs it, in a thread of the test, with a made-up site behind it."""

import secrets
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.rules.refusal import Refusal
from capabilities.token.rules import tokens
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import EMPTY, Handle
from tests.support.services import PATIENCE_S, find_free_port
from workers.p2p.control import HostControlClient
from workers.p2p.loop import main
from workers.p2p.loop.dht import RoutingOnlyDht
from workers.p2p.loop.outside import SiteResponse, WantedPeer
from workers.p2p.port import choose_p2p_port
from workers.p2p.rules import HostSettings, list_announced_addresses

START_S = 20.0


def make_broadcast_token(key: PrivateKey, topic: str = "/nunet") -> bytes:
    """Return a token by which the owner of a key lets itself broadcast on topics; whether that counts is no matter."""
    token = tokens.issue_token(
        key,
        action="broadcast",
        subject=encode_did_key(key.public),
        capabilities=["/broadcast"],
        topics=[topic],
        expires_ns=time.time_ns() + 600 * 1_000_000_000,
    )
    return tokens.TokenList((token,)).encode()


@dataclass
class RunningHost:
    """One host; `refuse`: what it says no to."""

    key: PrivateKey
    folder: Path
    refuse: dict[str, Refusal] = field(default_factory=dict)
    wants: list[WantedPeer] = field(default_factory=list)
    seen: list[Envelope] = field(default_factory=list)
    gossiped: list[bytes] = field(default_factory=list)
    met_with: list[str] = field(default_factory=list)
    changes: int = 0
    silent: bool = False
    addresses: tuple[str, ...] = ()
    moved: tuple[str, ...] = ()
    ended: BaseException | None = None
    up: threading.Event = field(default_factory=threading.Event)
    nonce: int = 0
    plan: HostSettings | None = None
    _scope: Any = None
    _thread: threading.Thread | None = None

    def receive(self, data: bytes, peer_id: str) -> SiteResponse:
        found = Envelope.parse(data)
        found.verify()
        self.seen.append(found)
        if found.behavior in self.refuse:
            return SiteResponse(problem=self.refuse[found.behavior].to_problem())
        if not found.reply_to:
            return SiteResponse()
        reply = found.reply({"of": peer_id}, nonce=time.time_ns(), source=self.handle).sign(self.key)
        return SiteResponse(answer=reply.to_json())

    def receive_gossip(self, data: bytes, peer_id: str) -> tuple[str, bytes] | None:
        self.gossiped.append(data)
        found = Envelope.parse(data)
        if not found.reply_to or self.silent:
            return None
        reply = found.reply({"of": peer_id}, nonce=time.time_ns(), source=self.handle).sign(self.key)
        return found.sender.host, reply.to_json()

    def wanted(self) -> Sequence[WantedPeer]:
        return self.wants

    def met(self, peer_id: str, addresses: Sequence[str]) -> bool:
        self.met_with.append(peer_id)
        return True

    def record_addresses(self, addresses: Sequence[str]) -> None:
        self.addresses = tuple(addresses)
        self.up.set()

    def notify_peers_changed(self) -> None:
        self.changes += 1

    @property
    def handle(self) -> Handle:
        return Handle.from_key(self.key.public)

    @property
    def control(self) -> HostControlClient:
        return HostControlClient(self.folder / "s")

    @property
    def peer_id(self) -> str:
        return self.key.public.peer_id()

    def envelope(self, to: Handle, behavior: str = "/x", *, reply: bool = True, **more: Any) -> bytes:
        self.nonce += 1
        options: dict[str, Any] = {"payload": {}, "timeout_s": 30.0} | more
        return (
            compose_envelope(
                to=to,
                behavior=behavior,
                sender=more.pop("sender", self.handle),
                nonce=self.nonce,
                now_ns=time.time_ns(),
                reply_to=f"/dms/actor/replyto/{self.nonce}" if reply else "",
                **{name: value for name, value in options.items() if name != "sender"},
            )
            .sign(self.key)
            .to_json()
        )

    def broadcast(self, topic: str = "/nunet/hello", *, reply: bool = False, **more: Any) -> bytes:
        more.setdefault("capabilities", make_broadcast_token(self.key))
        return self.envelope(EMPTY, "/broadcast/hello", reply=reply, topic=topic, **more)

    def send_envelope(
        self,
        address: str,
        envelope: bytes,
        verb: str = "invoke",
        timeout_s: float = PATIENCE_S,
        connect_s: float = PATIENCE_S,
    ) -> bytes:
        question = {
            "ask": "carry",
            "address": address,
            "verb": verb,
            "timeout_s": timeout_s,
            "connect_s": connect_s,
        }
        return self.control.ask(question, envelope, timeout_s=timeout_s)[1]

    def publish(self, topic: str, envelope: bytes) -> None:
        self.control.ask({"ask": "publish", "topic": topic, "timeout_s": 10.0}, envelope, timeout_s=10.0)

    def look(self, what: str) -> Any:
        """Return what the host sees: `peers`, `score` and so on. A busy machine may take long over one look."""
        return next(iter(self.control.ask({"ask": what}, timeout_s=PATIENCE_S)[0].values()))

    def peers(self) -> dict[str, Any]:
        found: dict[str, Any] = self.look("peers")
        return found

    def start(self, plan: HostSettings) -> None:
        self.up.clear()
        self.ended = None

        async def within() -> None:
            with trio.CancelScope() as scope:
                self._scope = (trio.lowlevel.current_trio_token(), scope)
                listening = plan.announce or plan.listen
                await main.run(
                    plan,
                    self,
                    self.folder / "s",
                    lambda peer: self.moved or list_announced_addresses(listening, peer, []),
                )

        def thread() -> None:
            try:
                trio.run(within)
            except BaseException as error:  # noqa: BLE001 - the test looks at it
                self.ended = error
                self.up.set()

        self._thread = threading.Thread(target=thread, daemon=True)
        self._thread.start()
        assert self.up.wait(START_S)
        assert not self.ended, "".join(traceback.format_exception(self.ended))

    def within(self, work: Callable[[], object]) -> None:
        """Have something done soon in the host's own thread."""
        self._scope[0].run_sync_soon(work)

    def stop(self) -> None:
        token, scope = self._scope
        try:
            token.run_sync_soon(scope.cancel)
        except trio.RunFinishedError:
            return
        assert self._thread is not None
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()


def record_results(monkeypatch: Any, place: Any, name: str) -> list[Any]:
    """Return a list of what `place.name` makes from now on, in its order."""
    made: list[Any] = []
    makes = getattr(place, name)

    def make(*args: Any) -> Any:
        made.append(makes(*args))
        return made[-1]

    monkeypatch.setattr(place, name, make)
    return made


def disable_neighbour_search(monkeypatch: Any) -> None:
    """Let hosts connect only to the peers that they are given, so that nobody passes on a third one's messages."""

    async def find_nobody(_: object) -> list[WantedPeer]:
        return []

    monkeypatch.setattr(RoutingOnlyDht, "find_neighbours", find_nobody)


def is_gossiping(one: RunningHost, other: RunningHost) -> bool:
    """Say whether what either publishes, on any topic, goes straight to the other."""
    ways = ((one, other), (other, one))
    return all(len(here.peers().get(there.peer_id, {}).get("mesh", [])) == 4 for here, there in ways)


@contextmanager
def run_hosts(**changes: Any) -> Iterator[Callable[..., RunningHost]]:
    """Give a maker of hosts, all ended afterwards."""
    made: list[RunningHost] = []
    with tempfile.TemporaryDirectory(prefix="dms-p2p-") as folder:

        def make(**more: Any) -> RunningHost:
            seed: bytes = more.pop("seed", None) or secrets.token_bytes(32)
            place = Path(folder, str(len(made)))
            place.mkdir()
            host = RunningHost(PrivateKey(KeyType.Ed25519, seed), place)
            port = choose_p2p_port(place / "port", "127.0.0.1", find_free_port())
            listen: tuple[str, ...] = (f"/ip4/127.0.0.1/tcp/{port}", f"/ip4/127.0.0.1/udp/{port}/quic-v1")
            if more.pop("tcp_alone", False):
                listen = listen[:1]
            plan = HostSettings(**({"seed": seed, "listen": listen} | changes | more))
            made.append(host)
            host.start(plan)
            host.plan = plan
            return host

        try:
            yield make
        finally:
            # Each of them, also after one has failed to stop: it would dial in the middle of other tests.
            with ExitStack() as stops:
                for host in reversed(made):
                    stops.callback(host.stop)
