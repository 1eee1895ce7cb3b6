"""The machines that a deployment may use, and the question before it first uses those of another owner."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, TypedDict

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.reasons import TRANSIENT, ReasonLine, fill_reason_fields
from node.profile.rules.money import HourlyTotal, Money

CONSENT_NEEDED: Final = "consent_needed"
OWN_ONLY: Final = "own_machines_only"
# The check of a bid that does not count, because its site is not accepted.
CONSENT: Final = "consent"
OWN_ONLY_MESSAGE: Final = "it may use only the machines of this site"


class Machines(StrEnum):
    """The choice of one deployment.

    `ACCEPTED`: this site's machines, and those of sites that its owner accepts.
    `ANY`: also the sites that its ensemble names, and all others if it has no secrets, registry logins or files.
    """

    ANY = "any"
    ACCEPTED = "accepted"
    OWN = "own"

    @classmethod
    def from_request(cls, requested: Machines | None, source: str) -> Machines:
        """Return the choice of a request. A page can ask its person about any work, and a program cannot."""
        return requested or (cls.ACCEPTED if source in ("web", "admin") else cls.ANY)


@dataclass(frozen=True, slots=True)
class AllowedSites:
    """The other sites on which a person's work may be placed: all if `accepted` is None.

    `own_only` says why it may use none, whatever is accepted.
    """

    person: str = ""
    own_only: str = ""
    accepted: frozenset[str] | None = None

    def allows(self, site: str) -> bool:
        """Say whether the work may run on the site with this DID; an empty one is this site."""
        return not site or (not self.own_only and (self.accepted is None or site in self.accepted))

    def explain_rejection(self, offer: RemoteOffer, name: str) -> ReasonLine:
        """Return why the offer of the site with this name does not count."""
        where = {"subject": offer.subject, "peer": offer.machine}
        if self.own_only:
            return fill_reason_fields(where | {"check": OWN_ONLY, "message": self.own_only})
        price = HourlyTotal.from_prices([offer.price]).words
        text = f"{name} could run it{f' ({price})' if price else ''}, but {self.person} has not accepted that site"
        hint = f"{self.person} can accept it: {DMS} costs accept-site {offer.site}"
        # A deployment in the queue keeps waiting, because the person may still accept.
        return fill_reason_fields(
            where | {"check": CONSENT, "message": text, "hint": hint, "passing": TRANSIENT}
        )


def build_own_only_reason(reason: str) -> ReasonLine:
    """Return the one reason that stands for all the sites that were not asked."""
    return fill_reason_fields({"subject": "a bid", "check": OWN_ONLY, "message": reason})


class RemoteOffer(NamedTuple):
    """The offer of a machine of another site for one ensemble node."""

    subject: str
    site: str
    machine: str
    price: Money | None


class Stranger(TypedDict):
    """A site that a person is asked to accept, with the machines that it offers and their price for an hour."""

    site: str
    name: str
    machines: list[str]
    price: str


def build_consent_prompt(site: str, name: str, offers: Iterable[RemoteOffer]) -> Stranger:
    """Return the question about one site. Where several of its machines offer the same, the dearest one counts."""
    site_offers = sorted(
        (offer for offer in offers if offer.site == site),
        key=lambda offer: offer.price.amount if offer.price else 0,
    )
    dearest = {offer.subject: offer for offer in site_offers}.values()
    machines = sorted({offer.machine for offer in dearest})
    return Stranger(
        site=site,
        name=name,
        machines=machines,
        price=HourlyTotal.from_prices(offer.price for offer in dearest).words,
    )


def build_consent_refusal(person: str, strangers: Sequence[Stranger]) -> Refusal:
    """Return the refusal of work that would run on sites which its owner has not accepted."""
    names = " and ".join(f"{stranger['name']} ({stranger['price'] or 'no price'})" for stranger in strangers)
    return Refusal(
        CONSENT_NEEDED,
        f"it would run at {names}, whose owner can read its files and secrets, and {person} has not accepted that",
        status=409,
        hint=f"{person} can accept it: {DMS} costs accept-site {strangers[0]['site']}",
        consent=list(strangers),
    )
