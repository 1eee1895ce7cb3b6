"""The rules of a node's owner, and the reach that follows from them for somebody's work."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from node.firewall.rules.egress import Egress, FirewallOpening, Reach

# The subjects of rules, besides the DID of one other site.
GUESTS: Final = "guests"
OWN: Final = "own"
DEFAULT_REACH: Final[Mapping[str, Reach]] = {GUESTS: Reach.INTERNET, OWN: Reach.EVERYTHING}
OPENINGS_MAX: Final = 100
REACH_DESCRIPTIONS: Final[Mapping[Reach, str]] = {
    Reach.EVERYTHING: "everything that the machine reaches",
    Reach.INTERNET: "the internet",
    Reach.NOTHING: "nothing outside its deployment",
}


@dataclass(frozen=True, slots=True)
class EgressRule:
    """The owner's rule for one subject. Without `reach`, the usual one counts; for a site that of all guests."""

    reach: Reach | None = None
    openings: tuple[FirewallOpening, ...] = ()


@dataclass(frozen=True, slots=True)
class GuestReach:
    """The reach of guests on all nodes of a site. `open` names the nodes on which no firewall guards them."""

    open: tuple[str, ...]
    internet: bool
    allowed: bool  # there are addresses that all guests may reach


def resolve_egress(subject: str, rules: Mapping[str, EgressRule], *, guarded: bool = False) -> Egress:
    """Return the reach of `own`, of `guests`, or of the site with this DID.

    A site also has the openings of all guests, unless its own rule gives it no way out. Work that asks to be
    `guarded` reaches at most the internet and the openings.
    """
    rule = rules.get(subject, EgressRule())
    fallback = Egress(DEFAULT_REACH[subject]) if subject in DEFAULT_REACH else resolve_egress(GUESTS, rules)
    reach = rule.reach or fallback.reach
    if reach is Reach.EVERYTHING:
        if not guarded:
            return Egress()
        reach = Reach.INTERNET
    inherited = () if rule.reach is Reach.NOTHING else fallback.openings
    return Egress(reach, tuple(dict.fromkeys((*inherited, *rule.openings))))
