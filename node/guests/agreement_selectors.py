"""Finds and lists guest accounts, and says how their agreements stand."""

from datetime import datetime
from typing import Literal

from django.db.models import Q, QuerySet
from django.utils import timezone
from pydantic import Field

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors.rules.message import Message
from node.guests.rules import WORK_CAPABILITIES
from node.models import GuestAgreement, Peer
from node.peers.selectors.machines import find_site

GuestState = Literal["active", "blocked", "agreement_ended"]


class GuestComputer(Message):
    """A computer with which a guest account reaches this site."""

    id: int = Field(alias="ID")
    name: str = Field(alias="Name")
    last_seen_at: datetime | None = Field(None, alias="LastSeenAt")


class GuestAccount(Message):
    """A guest who has an account here, and no site of their own."""

    name: str = Field(alias="Name")
    did: str = Field(alias="DID")
    state: GuestState = Field(alias="State")
    until: datetime = Field(alias="Until", description="When the agreement ends, or has ended.")
    computers: list[GuestComputer] = Field(alias="Computers")


def query_guest_agreements() -> QuerySet[GuestAgreement]:
    """Return the agreements of all guest accounts that the lender has not removed, by name."""
    return GuestAgreement.objects.select_related("identity__user").order_by("identity__name")


def query_account_holders() -> QuerySet[Identity]:
    """Return the site's own people and the guest accounts that the lender has not removed, by name."""
    has_account = Q(kind=Identity.Kind.USER) | Q(guest_agreement__isnull=False)
    return Identity.objects.filter(has_account).order_by("name", "pk")


def list_guest_accounts(now: datetime) -> list[GuestAccount]:
    """Return the guest accounts with their computers."""
    return [
        GuestAccount(
            name=str(agreement.identity),
            did=agreement.identity.did,
            state=derive_guest_state(agreement, now),
            until=agreement.ends_at,
            computers=[
                GuestComputer(id=computer.pk, name=computer.name, last_seen_at=computer.last_seen_at)
                for computer in sorted(agreement.identity.computers.all(), key=lambda row: row.pk)
            ],
        )
        for agreement in query_guest_agreements().prefetch_related("identity__computers")
    ]


def derive_guest_state(agreement: GuestAgreement, now: datetime) -> GuestState:
    """Return the state of a guest account. It is blocked while it is disabled and its agreement goes on."""
    if not agreement.is_in_force(now):
        return "agreement_ended"
    return "blocked" if agreement.identity.is_disabled else "active"


def find_guest_agreement(name_or_did: str) -> GuestAgreement | None:
    """Return the agreement of the guest account with this name or DID. Raise Refusal if a site has the name, too."""
    named = Q(identity__did=name_or_did) | Q(identity__name=name_or_did)
    agreement = query_guest_agreements().filter(named).first()
    if agreement and (site := find_site(name_or_did)):
        raise Refusal(
            "ambiguous_name",
            f"both a guest account and a site are called {name_or_did}",
            status=409,
            hint=f"give a DID: {agreement.identity.did} for the account, or {site.did} for the site",
        )
    return agreement


def is_former_guest(identity: Identity) -> bool:
    """Say whether this is a guest whose agreement has ended.

    If this site ends the agreement with another, it deletes the peer. If the other one does, it marks the peer.
    """
    if identity.is_guest_account:
        return not GuestAgreement.objects.filter(identity=identity, ended_at=None).exists()
    return identity.is_guest and not Peer.objects.filter(did=identity.did, agreement_ended_at=None).exists()


def find_agreement_refusal(identity: Identity, path: str) -> Refusal | None:
    """Return the refusal for a guest account that has lost the capability `path` with its agreement."""
    if not (identity.is_guest_account and path in WORK_CAPABILITIES):
        return None
    agreement = GuestAgreement.objects.filter(identity=identity).first()
    if agreement is None or agreement.is_in_force(timezone.now()):
        return None
    return Refusal(
        "not_authorized",
        f"your agreement with this site ended on {agreement.ends_at:%Y-%m-%d at %H:%M} UTC",
        status=403,
        hint="you can still fetch your results and logs; to run work again, ask for a new link",
        capability=path,
    )
