"""The ways between members: where each is reached, which pairs have none, and who relays for these."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from itertools import combinations
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.access.subnet.rules.parties import Outage, Party, Reports
from deployments.access.subnet.rules.wire import Endpoint, Relay, Way

NAMED_MAX, ENDPOINTS_MAX, RELAYS_MAX = 5, 8, 1_024
UP: Final = frozenset({Way.DIRECT, Way.RELAYED})


def can_be_dialled(endpoint: Endpoint) -> bool:
    """Say whether an endpoint may be that of another machine."""
    host = endpoint.host
    return not (
        host.is_loopback or host.is_link_local or host.is_multicast or host.is_reserved or host.packed[0] == 0
    )


class Ways:
    """The links between the machines that have routers, as these have reported them."""

    def __init__(self, parties: Iterable[Party], reports: Reports) -> None:
        self._parties = {one.id: one for one in parties if one.routes}
        self._reports = {key: reports[key] for key in sorted(self._parties) if key in reports}
        self._links = {(key, link.to): link for key, one in self._reports.items() for link in one.links}
        self._keyed = [key for key, one in self._reports.items() if one.public_key]

    def between(self, left: str, right: str) -> list[Way]:
        """Return what each of two members says of their link. One that has not tried it says nothing."""
        return [self._links[pair].way for pair in ((left, right), (right, left)) if pair in self._links]

    def endpoints_of(self, member: str) -> tuple[Endpoint, ...]:
        """Return the endpoints that a member names, and then those under which the others see it."""
        named = self._reports[member].endpoints[:NAMED_MAX] if member in self._reports else ()
        links = (self._links.get((other, member)) for other in self._keyed)
        seen = (link.seen_at for link in links if link and link.way is Way.DIRECT and link.seen_at)
        return tuple(dict.fromkeys(filter(can_be_dialled, (*named, *seen))))[:ENDPOINTS_MAX]

    def outages(self, before: Iterable[Outage], now: datetime) -> tuple[Outage, ...]:
        """Return the pairs that have no way. A machine that is gone cannot take its last report back."""
        known = {(one.left, one.right): one for one in before}
        return tuple(
            known.get((left, right)) or Outage(left=left, right=right, since=now)
            for left, right in combinations(self._keyed, 2)
            if not (said := self.between(left, right)) or Way.NONE in said
        )

    def relays(self, before: Iterable[Relay], outages: Iterable[Outage], now: datetime) -> tuple[Relay, ...]:
        """Return the relays. One stays until its pair has a direct way, or it does not reach both any more."""
        found = {
            (one.left, one.right): one
            for one in before
            if self._can_relay(one.by, one.left, one.right)
            if self.between(one.left, one.right) != [Way.DIRECT] * 2
        }
        for one in outages:
            if (one.left, one.right) not in found and one.lasts(NUMBERS.subnet_direct_s, now):
                able = [key for key in self._keyed if self._can_relay(key, one.left, one.right)]
                load = [relay.by for relay in found.values()]
                if by := min(able, key=load.count, default=None):
                    found[one.left, one.right] = Relay(left=one.left, right=one.right, by=by)
        return tuple(found[pair] for pair in sorted(found))[:RELAYS_MAX]

    def _can_relay(self, by: str, *ends: str) -> bool:
        if by in ends or not {by, *ends} <= {*self._keyed} or self._parties[by].away:
            return False
        return all({*self.between(by, end)} == {Way.DIRECT} for end in ends)
