"""Requests to join an organisation that is open to them. Its owners and admins answer."""

from typing import TypedDict

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.people.models import JoinRequest, Membership, Organisation
from capabilities.people.services import MANAGERS, get_visible_organisation, require_membership_level
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import is_root


class OpenOrganisation(TypedDict):
    """An organisation that a person may ask to join, and whether they have."""

    Name: str
    Asked: bool


def set_organisation_open(identity: Identity, name: str, *, opens: bool) -> None:
    """Let everybody on this site ask to join the organisation, or nobody. Earlier requests stay until the answer."""
    organisation = get_visible_organisation(identity, name)
    require_membership_level(identity, organisation)
    organisation.open = opens
    organisation.save(update_fields=["open"])


def request_to_join(identity: Identity, name: str, *, withdraw: bool = False) -> None:
    """Ask to join an open organisation, or withdraw the request.

    An organisation that is not open looks missing to people outside.
    """
    if withdraw:
        JoinRequest.objects.filter(organisation__name=name, identity=identity).delete()
        return
    if identity.user_id is None:
        hint = "log in as a person, for example in the browser"
        raise Refusal("not_a_person", "only people join organisations", status=409, hint=hint)
    if Membership.objects.filter(organisation__name=name, identity=identity).exists():
        raise Refusal("member_already", f"{identity} is a member of {name} already", status=409)
    organisation = Organisation.objects.filter(name=name, open=True).first()
    if organisation is None:
        refusal = not_found("open organisation", name[:64])
        refusal.hint = "ask one of its owners to add you, or to open it"
        raise refusal
    JoinRequest.objects.get_or_create(organisation=organisation, identity=identity)


def list_joinable_organisations(identity: Identity) -> list[OpenOrganisation]:
    """Return the open organisations that the identity has not joined, and whether it has asked to."""
    if identity.user_id is None:
        return []
    rows = Organisation.objects.filter(open=True).exclude(memberships__identity=identity)
    requested_ids = set(
        JoinRequest.objects.filter(identity=identity).values_list("organisation_id", flat=True)
    )
    return [{"Name": row.name, "Asked": row.pk in requested_ids} for row in rows]


def list_managed_join_requests(identity: Identity) -> QuerySet[JoinRequest]:
    """Return the requests that the identity may answer, oldest first."""
    rows = JoinRequest.objects.select_related("organisation", "identity").order_by("created_at")
    if is_root(identity):
        return rows
    managed = Membership.objects.filter(identity=identity, level__in=MANAGERS)
    return rows.filter(organisation__in=managed.values("organisation"))
