"""The site's libp2p host: the row that says which process runs it, and the peers that it sees."""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.models import NetworkHost, Node
from node.outside import OUTSIDE
from node.pages.live import publish_live_update
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import is_libp2p_only_route
from node.peers.rules.host_view import ConnectedPeer, HostState, ScoreRow
from node.peers.rules.hosting import NOT_NEEDED_TEXT, WITHOUT_LIBP2P_TEXT, is_p2p_allowed, is_p2p_configured
from node.peers.rules.multiaddr import is_multiaddr
from node.workers.stopping import sleep_unless_stopping

LEASE = timedelta(seconds=NUMBERS.p2p_lease_s)


def get_p2p_host_row() -> NetworkHost:
    """Return the row of the site's host."""
    row, _ = NetworkHost.objects.get_or_create(pk=NetworkHost.ONE)
    return row


def acquire_p2p_host_lease(holder: str, now: datetime) -> bool:
    """Take or renew the lock on the site's host with one conditional UPDATE; False while another process has it."""
    get_p2p_host_row()
    free = Q(holder__in=("", holder)) | Q(beat_at=None) | Q(beat_at__lt=now - LEASE)
    taken = NetworkHost.objects.filter(free, pk=NetworkHost.ONE).update(
        holder=holder, pid=os.getpid(), beat_at=now
    )
    return bool(taken)


def record_p2p_host_state(
    holder: str, state: NetworkHost.State, detail: str = "", addresses: Sequence[str] = ()
) -> None:
    """Store the host's state, if `holder` has the lock. The host's addresses stay known while it is down."""
    values: dict[str, object] = {"state": state, "detail": detail[:500]}
    if state == NetworkHost.State.UP:
        values |= {"addresses": list(addresses), "since": timezone.now()}
    if NetworkHost.objects.filter(pk=NetworkHost.ONE, holder=holder).update(**values):
        publish_live_update(*(f"node.{pk}" for pk in Node.objects.values_list("pk", flat=True)[:10]))


def release_p2p_host_lease(holder: str) -> None:
    """Release the lock on the host, so that another process can take it at once."""
    NetworkHost.objects.filter(pk=NetworkHost.ONE, holder=holder).update(
        holder="", beat_at=None, state=NetworkHost.State.DOWN, detail="it was stopped"
    )


def list_own_multiaddrs() -> list[str]:
    """Return the addresses at which the site's host listens, also while it restarts; none on a site without a host."""
    if not is_p2p_host_wanted() and not is_p2p_host_up():
        return []
    row = NetworkHost.objects.filter(pk=NetworkHost.ONE).exclude(state=NetworkHost.State.FAILED).first()
    return [str(address) for address in row.addresses] if row else []


def is_p2p_host_up() -> bool:
    """Say whether the site's libp2p host runs."""
    alive = timezone.now() - LEASE
    return NetworkHost.objects.filter(
        pk=NetworkHost.ONE, state=NetworkHost.State.UP, beat_at__gt=alive
    ).exists()


POLL_S = 0.1


def is_p2p_host_wanted() -> bool:
    """Say whether a setting or another site has asked for the host."""
    return is_p2p_configured() or (is_p2p_allowed() and settings.DMS_HOME.p2p_needed_file.exists())


def start_p2p_host() -> None:
    """Ask for the host, unless it is turned off or runs already, and wait a while until it is up."""
    home = settings.DMS_HOME
    if is_p2p_allowed() and home.p2p_on_demand_file.exists():
        with suppress(FileExistsError):  # the file keeps the time of the first request
            home.p2p_needed_file.touch(exist_ok=False)
        _wait_for_p2p_host()


def select_usable_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    """Return those of a site's addresses that a transport can dial. Start the host if it is the only route."""
    if is_libp2p_only_route(addresses):
        start_p2p_host()
        return tuple(addresses)
    others = tuple(address for address in addresses if not is_multiaddr(address))
    return tuple(addresses) if len(others) == len(addresses) or is_p2p_host_up() else others


def _wait_for_p2p_host() -> None:
    """Wait for a host that was asked for a moment ago; raise Unreachable if it takes too long."""
    if not _was_requested_recently():
        return
    while not is_p2p_host_up():
        if not _was_requested_recently():
            text = (
                f"libp2p is still being installed or started here; try again soon, or see {DMS} site status"
            )
            raise Unreachable("connect", text, again=True)
        sleep_unless_stopping(POLL_S)


def _was_requested_recently() -> bool:
    """Say whether the host may still be starting. Counted from the demand, so that one which has failed is not."""
    try:
        return bool(time.time() < settings.DMS_HOME.p2p_needed_file.stat().st_mtime + NUMBERS.p2p_start_s)
    except FileNotFoundError:
        return False


def read_p2p_host_state() -> HostState:
    """Return the host's `state` (up, down, failed or off), `detail` in words, and `addresses`."""
    if not is_p2p_allowed():
        return {"state": "off", "detail": f"turned off (DMS_P2P): {WITHOUT_LIBP2P_TEXT}", "addresses": []}
    if not is_p2p_host_wanted() and not is_p2p_host_up():
        return {"state": "off", "detail": NOT_NEEDED_TEXT, "addresses": []}
    row = NetworkHost.objects.filter(pk=NetworkHost.ONE).first()
    if row is None and _was_requested_recently() and find_spec("libp2p"):
        return {"state": NetworkHost.State.DOWN, "detail": "the libp2p host is starting", "addresses": []}
    if row is None:
        hint = f"{DMS} doctor says whether its packages are installed"
        detail = f"no libp2p host has run here: {WITHOUT_LIBP2P_TEXT}; {hint}"
        return {"state": NetworkHost.State.DOWN, "detail": detail, "addresses": []}
    if row.state == NetworkHost.State.UP and not is_p2p_host_up():
        return {
            "state": NetworkHost.State.DOWN,
            "detail": f"the libp2p host gives no sign of life: {WITHOUT_LIBP2P_TEXT}",
            "addresses": [],
        }
    up = row.state == NetworkHost.State.UP
    return {
        "state": row.state,
        "detail": "" if up else f"{row.detail}: {WITHOUT_LIBP2P_TEXT}",
        "addresses": row.addresses if up else [],
    }


def fetch_connected_peers() -> dict[str, ConnectedPeer]:
    """Return what the host knows of the peers to which it is connected, by peer id; nothing where no host runs."""
    return _query_or_default("peers", dict[str, ConnectedPeer]())


def fetch_peer_scores() -> dict[str, ScoreRow]:
    """Return the peers' scores, by peer id; nothing where no host runs."""
    return _query_or_default("score", dict[str, ScoreRow]())


def fetch_gossip_counts() -> list[tuple[str, str, int]]:
    """Return the outcomes of gossip messages since the host began: topic, outcome, count; none where no host runs."""
    rows = _query_or_default("counts", list[tuple[str, str, int]]())
    return [(topic, outcome, count) for topic, outcome, count in rows]


def _query_or_default[T](what: str, default: T) -> T:
    if OUTSIDE.network is None or not is_p2p_host_up():
        return default
    try:
        response: T = OUTSIDE.network.query_host(what, NUMBERS.peer_connect_timeout_s)
    except Unreachable:
        return default
    return response


def query_p2p_host(what: str) -> Any:
    """Return what the host knows (`dht`, `score`, `counts`, `observed`); Refusal `no_libp2p_host` where none runs."""
    host_state = read_p2p_host_state()
    if OUTSIDE.network is None or host_state["state"] != NetworkHost.State.UP:
        raise _build_no_host_refusal(host_state["detail"] or "this process knows no libp2p host")
    try:
        return OUTSIDE.network.query_host(what, NUMBERS.peer_connect_timeout_s)
    except Unreachable as error:
        raise _build_no_host_refusal(error.detail) from None


def fetch_p2p_host_table[T](what: str, default: T) -> T:
    """Return the host's table of peers (`dht`, `score`); `default` on a site that needs no host."""
    if not is_p2p_host_up():
        if not is_p2p_host_wanted():
            return default
        _wait_for_p2p_host()
    response: T = query_p2p_host(what)
    return response


def _build_no_host_refusal(reason: str) -> Refusal:
    hint = f"{DMS} doctor says what is missing, {DMS} site status shows its state"
    return Refusal("no_libp2p_host", f"no libp2p host runs here: {reason}", status=409, hint=hint)
