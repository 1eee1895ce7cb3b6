"""Somebody with many ids, who wants to be drawn more often: with ids that were there before, and with ones made for a
request. Sampling and who is entitled are the product's own.

A new identity cannot bid for a request that is older than itself. An attacker with 30 % of all identities from the
start gets 28 % of the bids. Sampling does not prevent that; capabilities and kept promises do. Providers that bid and
then refuse are left out of the following rounds of that ensemble, and their next bids cost more.
"""

import random
from dataclasses import dataclass

from bench.sim.asking import Mesh, ask
from deployments.bids.rules.sampling import compute_lot, entitled, start_tally

WANTED = 5


@dataclass(frozen=True, slots=True)
class Sybils:
    """The attacker's success.

    `old`: the part of all bids that came from the attacker's older ids. `drawn`: the mean number of new ids that the
    first wave of a request draws. `counted`: the number of bids of new ids that counted.
    """

    old: float
    drawn: float
    counted: int


def sybils(honest: int, old: int, made: int, seed: int, *, requests: int = 40) -> Sybils:
    """Send requests to `honest` sites and `old` ids of an attacker, who makes `made` new ids for each request."""
    chance = random.Random(seed)
    names = [f"site {number}" for number in range(honest + old)]
    mesh = Mesh(len(names), chance)
    bids, taken, drawn, counted = 0, 0, 0, 0
    for number in range(requests):
        request = f"request {seed} {number}"
        times = mesh.arrivals(chance.randrange(honest), chance)
        outcome = ask(
            request,
            lambda request: [compute_lot(request, name) for name in names],
            lambda _: True,
            lambda times=times: times,  # type: ignore[misc]
            chance,
            wanted=WANTED,
            known=len(names),
        )
        bids += len(outcome.bidders)
        taken += sum(bidder >= honest for bidder in outcome.bidders)
        wave = start_tally(WANTED, len(names)).wave
        fresh = [
            name
            for name in (f"{request} {number}" for number in range(made))
            if wave.includes_provider(request, name)
        ]
        drawn += len(fresh)
        # The attacker hears of the request first, and the new ids are members a moment later.
        counted += sum(not entitled(request, name, wave, known_since=0.1, asked_at=0.0) for name in fresh)
    return Sybils(taken / bids, drawn / requests, counted)
