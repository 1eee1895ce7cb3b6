"""Queries for arrays."""

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.naming import filter_by_owned_name, require_unique
from capabilities.people.services import describe_team_denial, list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.models import Array
from deployments.selectors import ID_LENGTH, ID_SHORT


def arrays_visible_to(identity: Identity) -> QuerySet[Array]:
    """Return the arrays that an identity may see: its own and its teams', or all."""
    rows = Array.objects.defer("ensemble")
    if get_scoped_deployment_id(identity):
        return rows.none()
    return (
        rows
        if can_see_all_deployments(identity)
        else rows.filter(Q(owner=identity) | Q(team__in=list_team_ids(identity)))
    )


def get_array(identity: Identity, key: str, to: str = "") -> Array:
    """Return an array by its id, the first 8 characters of that, its name or `owner/name`; of a name, the newest.

    Raise Refusal if the identity sees none, or if its role in the array's team does not include the behavior `to`.
    """
    rows = arrays_visible_to(identity).select_related("owner")
    match = None
    # Only the caller's own name comes before an id: anybody could call theirs like the beginning of one.
    if (
        ID_SHORT <= len(key) <= ID_LENGTH
        and not rows.filter(owner=identity, name=key).exclude(pk=key).exists()
    ):
        match = require_unique(
            rows.filter(pk__startswith=key), key, what="arrays", spell=lambda array: array.pk
        )
    match = match or filter_by_owned_name(rows, identity, key, what="arrays").first()
    if match is None:
        refusal = not_found("array", key)
        refusal.hint = (
            "give its name, OWNER/NAME, its id, or the id's first 8 characters; "
            f"{DMS} deployments array list lists them"
        )
        raise refusal
    if to and (reason := describe_array_access_denial(identity, match, to)):
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {to} on {match.name}: {reason}",
            status=403,
            hint=f"ask {match.owner}, or an admin of the organisation for another role in the team",
            capability=to,
        )
    return match


def describe_array_access_denial(identity: Identity, array: Array, path: str) -> str:
    """Return why an identity may not invoke `path` on an array that it sees; empty if it may."""
    if array.owner_id == identity.pk or can_see_all_deployments(identity):
        return ""
    if array.team_id is None:
        return f"{array.owner} shares it with no team"
    return describe_team_denial(identity, array.team_id, path)
