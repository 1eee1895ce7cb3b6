"""Accounts: create, disable and enable them, one-time login links, passwords."""

import hashlib
import pwd
import secrets
from datetime import timedelta
from typing import Any

from allauth.usersessions.models import UserSession
from django.contrib.auth.password_validation import validate_password
from django.core.exceptions import ValidationError
from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from django.urls import reverse
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Membership, TeamMembership
from capabilities.people.rules import ADMIN, DEPLOYER
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.selectors import get_site_identity
from deployments.models import Quota
from deployments.quotas.services import NO_LIMITS, read_quota_limits
from deployments.selectors import build_queued_filter
from deployments.services.stop import ADVANCE_TASK
from dmsweb.accounts.live import announce_account_change
from dmsweb.accounts.models import LoginLink, PersonInvitation, User
from dmsweb.accounts.roles import (
    assign_role,
    require_another_administrator,
    require_can_grant,
    require_own_person,
    restore_role,
    suspend_role,
)
from node.guests.agreement_selectors import query_guest_agreements
from node.guests.agreements import end_guest_agreement, unblock_guest_account
from node.models import Invitation, Node
from node.peers.services.endpoint import reload_endpoint
from node.wake import enqueue_on_commit

ANOTHER_NAME = f"choose another name, or print a link for an existing account: {DMS} people login-link NAME"


def create_user(
    name: str,
    password: str | None = None,
    admin: bool = False,
    *,
    role: str = DEPLOYER,
    by: Identity | None = None,
) -> User:
    """Create an account with its own identity and a role; an administrator's DID becomes a root of the node.

    Without a password only a login link lets the person in. Raises Refusal if the name is taken or not valid.
    """
    return save_new_user(build_unsaved_user(name, password), admin=admin, role=role, by=by)


def build_unsaved_user(name: str, password: str | None = None) -> User:
    """Return an account that is not saved yet; raise Refusal for a bad name or password.

    This is separate from `save_new_user` because hashing a password takes long and may have to wait, which must not
    happen inside a transaction.
    """
    user = User(username=name)
    if password is None:
        user.set_unusable_password()
    else:
        require_strong_password(password, user)
        user.set_password(password)
    try:
        user.clean_fields()
        user.validate_unique()
    except ValidationError as error:
        raise _build_validation_refusal("account", error, ANOTHER_NAME) from None
    return user


def save_new_user(
    user: User, *, admin: bool = False, role: str = DEPLOYER, by: Identity | None = None
) -> User:
    """Save a drafted account with an identity and a role; raise Refusal if the name has been taken meanwhile."""
    with transaction.atomic():
        try:
            with transaction.atomic():
                user.save()
        except IntegrityError:
            taken = ValidationError(f"the name {user.username} has just been taken")
            raise _build_validation_refusal("account", taken, ANOTHER_NAME) from None
        assign_role(user, ADMIN if admin else role, by=by)
    return user


def query_own_users() -> QuerySet[User]:
    """Return the accounts of the site's own people. Guest accounts are managed under Lending."""
    return User.objects.exclude(identity__kind=Identity.Kind.GUEST)


def get_user_by_name(name: str, *, with_guests: bool = False) -> User:
    """Return the account `name`; raise Refusal if there is none, or if it is a guest's and these are not meant."""
    user = User.objects.filter(username=name).first()
    if user is None:
        refusal = not_found("user", name)
        refusal.hint = f"`{DMS} people list` shows the accounts; `{DMS} people add NAME` creates one"
        raise refusal
    if not with_guests:
        require_own_person(user)
    return user


def resolve_administrator_name(usual: str) -> str:
    """Return `usual`, unless no account has this name and another one is an administrator."""
    if User.objects.filter(username=usual).exists():
        return usual
    first = User.objects.filter(is_superuser=True, is_active=True).order_by("pk").first()
    return first.username if first else usual


def list_accounts() -> list[dict[str, Any]]:
    """Return the account of each of the site's people with its role, DID, teams, last login and limits."""
    rows = (
        query_own_users()
        .select_related("identity__holding__role", "identity__holding__token")
        .order_by("username")
    )
    teams: dict[int, list[str]] = {}
    for membership in TeamMembership.objects.select_related("team__organisation").order_by("team__name"):
        teams.setdefault(membership.identity_id, []).append(str(membership.team))
    for member in Membership.objects.select_related("organisation").order_by("organisation__name"):
        names = teams.setdefault(member.identity_id, [])
        if not any(name.startswith(f"{member.organisation}/") for name in names):
            names.append(str(member.organisation))
    quotas = {row.identity_id: read_quota_limits(row) for row in Quota.objects.all()}
    everybody = quotas.get(None, NO_LIMITS)
    return [
        {
            "name": row.username,
            "admin": row.is_superuser,
            **_describe_role(row),
            "active": row.is_active,
            "machine_user": row.machine_user,
            "did": row.identity.did if hasattr(row, "identity") else "",
            "teams": teams.get(_get_identity_id(row), []),
            "last_login": row.last_login and row.last_login.isoformat(),
            "limits": quotas.get(_get_identity_id(row), NO_LIMITS).with_defaults(everybody).words(),
        }
        for row in rows
    ]


def _get_identity_id(user: User) -> int:
    """Return the key of the person's identity; 0 if there is none yet."""
    identity = getattr(user, "identity", None)
    return identity.pk if identity is not None else 0


def _describe_role(user: User) -> dict[str, str]:
    identity = getattr(user, "identity", None)
    holding = getattr(identity, "holding", None)
    if holding is None:
        return {"role": "", "role_lapse": ""}
    return {"role": holding.role.name, "role_lapse": holding.detect_lapse(is_account_active=user.is_active)}


def set_machine_user(user: User, name: str) -> User:
    """Store the user of the machines as whom the person's containers write to folders of a machine. Refuse root."""
    try:
        passwd_entry = pwd.getpwnam(name) if name else None
    except KeyError:
        passwd_entry = None
        if (
            Node.objects.filter(left_at=None).count() < 2
        ):  # else another machine of the site may know the name
            raise Refusal(
                "not_found",
                f"this machine has no user {name!r}",
                status=404,
                hint="`getent passwd` lists its users",
            ) from None
    if name == "root" or (passwd_entry is not None and passwd_entry.pw_uid == 0):
        raise Refusal(
            "invalid_request",
            f"{name} has every right on the machine, so no account may use this user",
            hint="create an ordinary user for the person: adduser NAME",
        )
    user.machine_user = name
    user.save(update_fields=["machine_user"])
    return user


def set_user_active(user: User, active: bool, *, by: Identity | None = None) -> User:
    """Disable an account at once, or enable it again; raise Refusal for the last administrator.

    A disabled account loses its rights, the rights it delegated, its logins and its open invitations. An enabled
    account gets its role back. A guest account's agreement ends, so enabling it only lets it fetch its results again.
    """
    holding = getattr(user.identity, "holding", None)
    if holding is not None:
        require_can_grant(by, holding.role.capabilities, f"the role {holding.role}")
    with transaction.atomic():
        if not active:
            require_another_administrator(user)
        if user.identity.is_guest_account:
            _apply_to_agreement(user.identity, active=active, by=by or get_site_identity())
        user.is_active = active
        user.save(update_fields=["is_active"])
        if active:
            restore_role(user.identity)
        else:
            suspend_role(user.identity)
            _revoke_user_access(user)
        announce_account_change(user.pk)
        if user.identity.computers.exists():
            reload_endpoint()
    return user


def _apply_to_agreement(guest: Identity, *, active: bool, by: Identity) -> None:
    agreement = query_guest_agreements().filter(identity=guest).first()
    if agreement is None:
        if active:
            raise Refusal(
                "not_found", f"the guest {guest} has been removed", status=404, hint="send them a new link"
            )
    elif not active:
        end_guest_agreement(agreement, timezone.now(), by=by)
    elif agreement.identity.is_disabled:
        unblock_guest_account(agreement, timezone.now(), by=by)


def _revoke_user_access(user: User) -> None:
    """End the person's logins and queued work, and delete their login links and the open invitations that they made."""
    for login in UserSession.objects.filter(user=user):
        login.end()
    LoginLink.objects.filter(user=user, used_at=None).delete()
    PersonInvitation.objects.filter(created_by=user.identity, used_at=None).delete()
    open_ = Invitation.objects.filter(created_by=user.identity, used_at=None, ended_at=None)
    open_.update(ended_at=timezone.now())
    for key in user.identity.deployments.filter(build_queued_filter()).values_list("pk", flat=True):
        enqueue_on_commit(
            ADVANCE_TASK, key, queue="orchestrator"
        )  # it ends, and no longer holds up those behind it


def set_user_password(user: User, password: str) -> None:
    """Give `user` another password, which ends all sessions; raise Refusal if the password is too weak."""
    require_strong_password(password, user)
    user.set_password(password)
    user.save(update_fields=["password"])
    announce_account_change(user.pk)


def require_strong_password(password: str, user: User) -> None:
    """Raise Refusal with every reason if the password is too weak."""
    try:
        validate_password(password, user)
    except ValidationError as error:
        raise _build_validation_refusal("password", error) from None


def create_login_link(user: User, *, made_with: str = "") -> str:
    """Create a one-time login link; return its path on this site. `made_with` is the key of a computer's API token."""
    secret = secrets.token_urlsafe(32)
    LoginLink.objects.create(
        user=user,
        digest=hash_link_secret(secret),
        made_with=made_with,
        expires_at=timezone.now() + timedelta(seconds=NUMBERS.login_link_lifetime_s),
    )
    return reverse("login-link", args=[secret])


def redeem_login_link(secret: str, *, made_with: str = "") -> LoginLink:
    """Use up a login link and return it; raise Refusal if it is unknown, used or expired.

    With `made_with`, only a link of that API token counts.
    """
    now = timezone.now()
    # One conditional UPDATE lets only one of two simultaneous clicks in.
    used = LoginLink.objects.filter(digest=hash_link_secret(secret), used_at=None, expires_at__gt=now)
    if made_with:
        used = used.filter(made_with=made_with)
    if used.update(used_at=now) == 1:
        link = LoginLink.objects.select_related("user").get(digest=hash_link_secret(secret))
        if link.user.is_active:
            return link
    raise Refusal(
        "login_link_spent",
        "this login link has been used or has expired",
        status=403,
        hint=f"`{DMS} open` logs you in again"
        if made_with
        else f"`{DMS} people login-link` prints a new one",
    )


def hash_link_secret(secret: str) -> str:
    """Return the digest that is stored for the secret of a link."""
    return hashlib.sha256(secret.encode()).hexdigest()


def _build_validation_refusal(what: str, error: ValidationError, hint: str = "") -> Refusal:
    reasons = []
    fields = error.message_dict if hasattr(error, "error_dict") else {what: error.messages}
    for path, messages in fields.items():
        reasons += [Reason("invalid", message, path) for message in messages]
    return Refusal(
        "invalid_request",
        f"the {what} cannot be accepted: {' '.join(reason.message for reason in reasons)}",
        hint=hint,
        reasons=tuple(reasons),
    )
