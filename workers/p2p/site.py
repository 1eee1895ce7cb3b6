"""The site's side of the libp2p loop: handles envelopes, and says to which peers the host should connect."""

import functools
import logging
import threading
import time
from collections.abc import Callable, Sequence

from django.db import close_old_connections

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import InvalidKeyError
from capabilities.rules.database_faults import find_database_refusal
from capabilities.rules.refusal import Refusal
from node.actors.invocation import receive
from node.actors.refusal_limiter import RefusalLimiter
from node.actors.rules.envelope import Envelope
from node.peers.services import network, peers, revocations
from workers.p2p.loop.outside import SiteResponse, WantedPeer


class PacedCall:
    """Runs `work` in a thread when asked, at once the first time and then every `pause_s` seconds at most.

    Requests during the pause lead to one run after it, so none is lost.
    """

    def __init__(self, work: Callable[[], object], pause_s: float) -> None:
        self._work, self._pause_s = work, pause_s
        self._lock = threading.Lock()
        self._scheduled = False
        self._next = 0.0

    def schedule(self) -> None:
        """Request a run, without waiting for it."""
        with self._lock:
            if self._scheduled:
                return
            self._scheduled = True
            begins = max(time.monotonic(), self._next)
            self._next = begins + self._pause_s
        timer = threading.Timer(begins - time.monotonic(), self._run)
        timer.daemon = True
        timer.start()

    def _run(self) -> None:
        with self._lock:
            self._scheduled = False
        self._work()


logger = logging.getLogger(__name__)
INTERNAL = Refusal("internal_error", "the message could not be handled; the site's log says more", status=500)


def close_connections_after[**P, R](work: Callable[P, R]) -> Callable[P, R]:
    """Close the thread's old connections to the database after `work`, as Django does after a request."""

    @functools.wraps(work)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return work(*args, **kwargs)
        finally:
            close_old_connections()

    return wrapper


class SiteCalls:
    """Implements `workers.p2p.loop.outside.SiteCallbacks`. `up` is called with the addresses once the host listens."""

    def __init__(self, up: Callable[[Sequence[str]], None]) -> None:
        self._up = up
        self._refusal_limiter = RefusalLimiter(NUMBERS.refusals_per_s, NUMBERS.refusals_burst)
        self._hello = PacedCall(self._announce, NUMBERS.p2p_gossip_hello_pause_s)
        self._quiet_until = 0.0
        self._hello_missed = False
        self._wanted: Sequence[WantedPeer] = ()

    @close_connections_after
    def receive(self, data: bytes, peer_id: str) -> SiteResponse:
        """Handle an envelope that came over a stream. The connection proves which peer sent it."""
        where = f"/p2p/{peer_id}"
        try:
            reply = receive(data, remote_addr=where, patience=self._refusal_limiter)
        except Refusal as refusal:
            return SiteResponse(problem=refusal.to_problem())
        except Exception as error:
            logger.exception("a message of %s", peer_id)
            return SiteResponse(problem=(find_database_refusal(error) or INTERNAL).to_problem())
        return SiteResponse(answer=reply.to_json()) if reply else SiteResponse()

    @close_connections_after
    def receive_gossip(self, data: bytes, peer_id: str) -> tuple[str, bytes] | None:
        """Handle an envelope that came on a topic; return the receiver and the answer, if there is one to send.

        Refusals are not sent: a broadcast reaches all sites, and all of them would answer.
        """
        try:
            envelope = Envelope.parse(data)
            reply = receive(envelope, remote_addr=f"/p2p/{peer_id}")
            revocations.record_gossiped_revocations(envelope)
            if reply is not None and not reply.problem and _is_reply_host_authentic(envelope, peer_id):
                return envelope.sender.host, reply.to_json()
        except Refusal as refusal:
            logger.debug("gossip of %s: %s", peer_id, refusal.detail)
        except Exception:
            logger.exception("gossip of %s", peer_id)
        return None

    @close_connections_after
    def wanted(self) -> Sequence[WantedPeer]:
        """Return the known sites that have published libp2p addresses."""
        if self._hello_missed and time.monotonic() >= self._quiet_until:
            self._hello.schedule()
        try:
            self._wanted = [WantedPeer(*peer) for peer in network.list_peers_to_connect()]
        except Exception:
            # The database does not answer: the last known sites still count.
            logger.exception("the sites to connect to")
        return self._wanted

    @close_connections_after
    def met(self, peer_id: str, addresses: Sequence[str]) -> bool:
        """Say hello to a peer that has just connected; return whether it has answered."""
        try:
            return network.greet_connected_peer(peer_id)
        except (Refusal, InvalidKeyError) as refusal:
            logger.info("%s is connected, but: %s", peer_id, refusal.detail)
        except Exception:
            logger.exception("a hello to %s", peer_id)
        finally:
            # The new peer passes the hello on, so the sites behind it learn of this site, too.
            self._hello.schedule()
        return False

    @close_connections_after
    def _announce(self) -> None:
        # In a large network peers connect all the time: a hello for each of them would flood it.
        self._hello_missed = time.monotonic() < self._quiet_until
        if self._hello_missed:
            return
        try:
            network.publish_hello()
            self._quiet_until = time.monotonic() + network.compute_announce_pause_s()
        except Refusal as refusal:
            logger.info("no hello on the topic: %s", refusal.detail)
        except Exception:
            logger.exception("a hello on the topic")

    @close_connections_after
    def record_addresses(self, addresses: Sequence[str]) -> None:
        """Store the addresses at which the host listens."""
        self._up(addresses)

    @close_connections_after
    def notify_peers_changed(self) -> None:
        """Tell open pages that the state of the peers has changed."""
        try:
            peers.refresh_peer_pages()
        except Exception:
            logger.exception("telling pages of peers")


def _is_reply_host_authentic(request: Envelope, peer_id: str) -> bool:
    """Say whether the host that a broadcast names for the answers has asked for them, so that no third one is flooded.

    That host has signed the broadcast itself, or has published it for one of its users.
    """
    key = request.sender.public_key
    return request.sender.host == peer_id or (key is not None and request.sender.host == key.peer_id())
