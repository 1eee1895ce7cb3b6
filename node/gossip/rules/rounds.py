"""The choices in a round of gossip: which sites to ask, and which records to send them.

In each round a site sends its own record to a few others, and gets the records of which they have a newer version. The
number of sites that know a change therefore multiplies with each round.
"""

from collections.abc import Mapping, Sequence
from random import Random

from capabilities.config.numbers import NUMBERS


def choose_partners[Site](
    reachable: Sequence[Site], unreachable: Sequence[Site], random: Random
) -> list[Site]:
    """Return a few sites that answer, and at least one that does not, so that a split pool joins again."""
    partners = random.sample(reachable, min(len(reachable), NUMBERS.gossip_partners))
    places_left = NUMBERS.gossip_partners + 1 - len(partners)
    return partners + random.sample(unreachable, min(len(unreachable), places_left))


def choose_newer_records(held: Mapping[str, int], known: Mapping[str, int], random: Random) -> list[str]:
    """Return the DIDs whose version in `held` is newer than in `known`, as many as one response may have.

    The order is random, so that a site which asks several others at once gets different records from each.
    """
    newer = [did for did, version in held.items() if version > known.get(did, 0)]
    return random.sample(newer, min(len(newer), NUMBERS.gossip_records_max))
