"""Invitations of people: single-use links that create an account. Only people who may give the role can invite."""

import secrets
from datetime import timedelta

from django.db import transaction
from django.db.models import QuerySet
from django.urls import reverse
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Membership, TeamMembership
from capabilities.people.services import (
    MANAGERS,
    get_membership_level,
    get_visible_team,
    require_membership_level,
)
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.rules.times import DAY_S
from capabilities.services import ensure_user_identity, get_api_token_key
from dmsweb.accounts.models import PersonInvitation, User
from dmsweb.accounts.roles import assign_role, get_role, require_can_grant
from dmsweb.accounts.services import build_unsaved_user, hash_link_secret, save_new_user
from node.models import Invitation

SESSION_KEY = "dms_invitation"


def invite_person(
    *, by: Identity, role: str, days: float | None = None, name: str = "", team: str = ""
) -> tuple[PersonInvitation, str]:
    """Create an invitation; return it with the path of its link, which is not stored."""
    lifetime_s = NUMBERS.person_invitation_lifetime_s if days is None else days * DAY_S
    if not 0 < lifetime_s <= NUMBERS.person_invitation_lifetime_max_s:
        max_days = NUMBERS.person_invitation_lifetime_max_s / DAY_S
        text = f"the lifetime of an invitation must be more than 0 and at most {max_days:g} days"
        raise Refusal("invalid_request", text, status=422, reasons=(Reason("range", text, "Days"),))
    invited_role = get_role(role)
    require_can_grant(by, invited_role.capabilities, f"the role {invited_role}")
    invited_team = get_visible_team(by, team) if team else None
    if invited_team is not None:
        require_membership_level(by, invited_team.organisation)
    secret = secrets.token_urlsafe(32)
    row = PersonInvitation.objects.create(
        digest=hash_link_secret(secret),
        role=invited_role,
        team=invited_team,
        name=name[:150],
        created_by=by,
        made_with=get_api_token_key(by),
        expires_at=timezone.now() + timedelta(seconds=lifetime_s),
    )
    return row, reverse("invited", args=[secret])


def list_open_person_invitations() -> QuerySet[PersonInvitation]:
    """Return the invitations that can still be used, newest first."""
    rows = PersonInvitation.objects.filter(used_at=None, expires_at__gt=timezone.now())
    return rows.select_related("role", "created_by", "team__organisation").order_by("-created_at")


def get_invitation_by_secret(secret: str) -> PersonInvitation:
    """Return the invitation of this link; raise Refusal if it is used, expired or unknown."""
    return get_invitation_by_digest(hash_link_secret(secret))


def get_invitation_by_digest(digest: str) -> PersonInvitation:
    """Return the invitation with this digest, which a session remembers.

    Raise Refusal as `get_invitation_by_secret` does.
    """
    row = (
        PersonInvitation.objects.filter(digest=digest)
        .select_related("role", "created_by__user", "team__organisation")
        .first()
    )
    if row is None:
        raise _build_spent_refusal("this invitation is not known here, or has been withdrawn")
    if row.used_at is not None:
        raise _build_spent_refusal("this invitation has been used")
    if row.created_by is not None and row.created_by.is_disabled:
        raise _build_spent_refusal("the account that made this invitation is disabled")
    if row.team is not None and row.created_by is not None:
        organisation = row.team.organisation
        if get_membership_level(row.created_by, organisation) not in MANAGERS:
            raise _build_spent_refusal(
                f"the person who made this invitation no longer manages {organisation}"
            )
    if row.expires_at <= timezone.now():
        raise _build_spent_refusal(f"this invitation ended at {row.expires_at:%Y-%m-%d %H:%M} UTC")
    return row


def accept_person_invitation(secret: str, name: str, password: str) -> User:
    """Create the account of an invitation. If two people use the link at once, only one gets an account."""
    get_invitation_by_secret(secret)
    draft = build_unsaved_user(name, password)
    with transaction.atomic():
        row = get_invitation_by_secret(secret)
        user = save_new_user(draft, role=row.role.name, by=row.created_by)
        _consume_invitation(row, user)
    return user


@transaction.atomic
def accept_invitation_of_computer(link: Invitation, name: str) -> User:
    """Create the account, without a password, of the invitation to which a computer's link belongs."""
    digest = PersonInvitation.objects.filter(computer_link=link).values_list("digest", flat=True).first()
    row = get_invitation_by_digest(digest or "")
    user = save_new_user(build_unsaved_user(name), role=row.role.name, by=row.created_by)
    _consume_invitation(row, user)
    return user


def redeem_invitation_for_user(digest: str, user: User) -> None:
    """Use up an invitation for an account that a login through an identity provider has created."""
    with transaction.atomic():
        row = get_invitation_by_digest(digest)
        assign_role(user, row.role.name, by=row.created_by)
        _consume_invitation(row, user)


@transaction.atomic
def revoke_person_invitation(pk: int) -> None:
    """Withdraw an invitation, with its link for a computer."""
    rows = list_open_person_invitations().filter(pk=pk).order_by()
    Invitation.objects.filter(pk__in=rows.values("computer_link")).update(ended_at=timezone.now())
    if not rows.delete()[0]:
        raise not_found("invitation", pk)


def _consume_invitation(row: PersonInvitation, user: User) -> None:
    open_ = PersonInvitation.objects.filter(pk=row.pk, used_at=None)
    if open_.update(used_at=timezone.now(), used_by=user) != 1:
        raise _build_spent_refusal("this invitation has been used")
    if row.team is not None:
        identity = ensure_user_identity(user)
        Membership.objects.get_or_create(organisation=row.team.organisation, identity=identity)
        TeamMembership.objects.get_or_create(team=row.team, identity=identity, defaults={"role": row.role})


def _build_spent_refusal(detail: str) -> Refusal:
    return Refusal(
        "invitation_spent", detail, status=403, hint="ask the person who invited you for a new one"
    )
