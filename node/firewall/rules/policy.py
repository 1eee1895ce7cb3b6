"""The rules of a node's owner, and the reach that follows from them for somebody's work."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from node.firewall.rules.egress import Egress, Opening, Reach

# The subjects of rules, besides the DID of one other site.
GUESTS: Final = "guests"
OWN: Final = "own"
USUAL: Final[Mapping[str, Reach]] = {GUESTS: Reach.INTERNET, OWN: Reach.EVERYTHING}
OPENINGS_MAX: Final = 100
WORDS: Final[Mapping[Reach, str]] = {
    Reach.EVERYTHING: "everything that the machine reaches",
    Reach.INTERNET: "the internet",
    Reach.NOTHING: "nothing outside its deployment",
}


@dataclass(frozen=True, slots=True)
class Rule:
    """The owner's rule for one subject. Without `reach`, the usual one counts; for a site that of all guests."""

    reach: Reach | None = None
    openings: tuple[Opening, ...] = ()


@dataclass(frozen=True, slots=True)
class Guests:
    """The reach of guests on all nodes of a site. `open` names the nodes on which no firewall guards them."""

    open: tuple[str, ...]
    internet: bool
    allowed: bool  # there are addresses that all guests may reach


def egress_for(whom: str, rules: Mapping[str, Rule], *, guarded: bool = False) -> Egress:
    """Return the reach of `own`, of `guests`, or of the site with this DID.

    A site also has the openings of all guests, unless its own rule gives it no way out. Work that asks to be
    `guarded` reaches at most the internet and the openings.
    """
    rule = rules.get(whom, Rule())
    above = Egress(USUAL[whom]) if whom in USUAL else egress_for(GUESTS, rules)
    reach = rule.reach or above.reach
    if reach is Reach.EVERYTHING:
        if not guarded:
            return Egress()
        reach = Reach.INTERNET
    inherited = () if rule.reach is Reach.NOTHING else above.openings
    return Egress(reach, tuple(dict.fromkeys((*inherited, *rule.openings))))
