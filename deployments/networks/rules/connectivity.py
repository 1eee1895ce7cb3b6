"""The links between members: where each is reached, which pairs have none, and who relays for these."""

from collections.abc import Iterable
from datetime import datetime
from itertools import combinations
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.networks.rules.parties import NetworkParty, Outage, Reports
from deployments.networks.rules.wire import Endpoint, Relay, Way

NAMED_MAX, ENDPOINTS_MAX, RELAYS_MAX = 5, 8, 1_024
UP: Final = frozenset({Way.DIRECT, Way.RELAYED})


def can_be_dialled(endpoint: Endpoint) -> bool:
    """Say whether an endpoint may be that of another machine."""
    host = endpoint.host
    return not (
        host.is_loopback or host.is_link_local or host.is_multicast or host.is_reserved or host.packed[0] == 0
    )


class MeshConnectivity:
    """The links between the machines that have routers, as these have reported them."""

    def __init__(self, parties: Iterable[NetworkParty], reports: Reports) -> None:
        self._parties = {party.id: party for party in parties if party.has_router}
        self._reports = {key: reports[key] for key in sorted(self._parties) if key in reports}
        self._links = {(key, link.to): link for key, report in self._reports.items() for link in report.links}
        self._keyed = [key for key, report in self._reports.items() if report.public_key]

    def list_link_modes(self, left: str, right: str) -> list[Way]:
        """Return what each of two members says of their link. One that has not tried it says nothing."""
        return [self._links[pair].way for pair in ((left, right), (right, left)) if pair in self._links]

    def list_endpoints(self, member: str) -> tuple[Endpoint, ...]:
        """Return the endpoints that a member names, and then those under which the others see it."""
        named = self._reports[member].endpoints[:NAMED_MAX] if member in self._reports else ()
        links = (self._links.get((other, member)) for other in self._keyed)
        seen = (link.seen_at for link in links if link and link.way is Way.DIRECT and link.seen_at)
        return tuple(dict.fromkeys(filter(can_be_dialled, (*named, *seen))))[:ENDPOINTS_MAX]

    def detect_outages(self, before: Iterable[Outage], now: datetime) -> tuple[Outage, ...]:
        """Return the pairs that have no link. A machine that is gone cannot take its last report back."""
        previous = {(outage.left, outage.right): outage for outage in before}
        return tuple(
            previous.get((left, right)) or Outage(left=left, right=right, since=now)
            for left, right in combinations(self._keyed, 2)
            if not (modes := self.list_link_modes(left, right)) or Way.NONE in modes
        )

    def choose_relays(
        self, before: Iterable[Relay], outages: Iterable[Outage], now: datetime
    ) -> tuple[Relay, ...]:
        """Return the relays. One stays until its pair has a direct link, or it does not reach both any more."""
        relays = {
            (relay.left, relay.right): relay
            for relay in before
            if self._can_relay(relay.by, relay.left, relay.right)
            if self.list_link_modes(relay.left, relay.right) != [Way.DIRECT] * 2
        }
        for outage in outages:
            if (outage.left, outage.right) not in relays and outage.has_lasted(NUMBERS.subnet_direct_s, now):
                candidates = [key for key in self._keyed if self._can_relay(key, outage.left, outage.right)]
                load = [relay.by for relay in relays.values()]
                if by := min(candidates, key=load.count, default=None):
                    relays[outage.left, outage.right] = Relay(left=outage.left, right=outage.right, by=by)
        return tuple(relays[pair] for pair in sorted(relays))[:RELAYS_MAX]

    def _can_relay(self, by: str, *ends: str) -> bool:
        if by in ends or not {by, *ends} <= {*self._keyed} or self._parties[by].away:
            return False
        return all({*self.list_link_modes(by, end)} == {Way.DIRECT} for end in ends)
