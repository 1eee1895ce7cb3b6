"""Roles: assign them, change their capabilities, and keep their tokens.

The node delegates the paths of a role to the person's DID with a token. An administrator's DID is a root of the node
instead.

Tokens that a person delegates rest on the token of their role. A replaced token therefore stays valid until it expires,
unless it allows more than the role does now. When the account is disabled, all its tokens are revoked.
"""

from collections.abc import Iterable
from datetime import timedelta

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor, Identity, Token
from capabilities.people.models import Role, RoleHolding
from capabilities.people.rules import (
    ADMIN,
    BUILT_IN_ROLES,
    PERSONAL_CAPABILITIES,
    RoleLapse,
    check_capability_paths,
    check_role_name,
    has_same_capabilities,
    list_missing_capabilities,
    normalize_capabilities,
)
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.selectors import get_site_identity, select_token_by_key
from capabilities.services import (
    add_root_anchor,
    authorize,
    ensure_user_identity,
    grant_capabilities,
    remove_root_anchor,
    revoke_issued_tokens,
)
from dmsweb.accounts.live import announce_identity_change
from dmsweb.accounts.models import User

LIFETIME = timedelta(seconds=NUMBERS.role_grant_lifetime_s)


def list_role_paths(role: Role) -> tuple[str, ...]:
    """Return the paths that a holder of the role may call: those of the role and those that every account needs."""
    return normalize_capabilities((*PERSONAL_CAPABILITIES, *role.capabilities))


def activate_role(holding: RoleHolding) -> None:
    """Give the person the token of their role, in place of the earlier one."""
    identity, paths = holding.identity, list_role_paths(holding.role)
    with transaction.atomic():
        if holding.role.name == ADMIN:
            add_root_anchor(identity.did)
            token = None
        else:
            token = select_token_by_key(
                grant_capabilities(get_site_identity(), identity.did, paths, LIFETIME).key
            ).get()
        _replace_role_token(holding, token)
        revoke_issued_tokens(
            row
            for row in _list_valid_tokens(former_holding=holding)
            if list_missing_capabilities(paths, row.capabilities)
        )


def suspend_role(identity: Identity) -> None:
    """End at once the rights of a person's role, and everything that they have delegated."""
    holding = RoleHolding.objects.select_related("token").filter(identity=identity).first()
    with transaction.atomic():
        remove_root_anchor(identity.did)
        # A token that somebody revoked by hand stays with the holding, so that `restore_role` does not replace it.
        if holding is not None and holding.token is not None and holding.token.revoked_at is None:
            _replace_role_token(holding, None)
        Anchor.objects.filter(given_by=identity).delete()
        revoke_issued_tokens(
            _list_valid_tokens(Q(issuer=identity.did) | Q(former_holding__identity=identity))
        )


def restore_role(identity: Identity) -> None:
    """Restore the role that `suspend_role` ended; a token that somebody revoked by hand stays revoked."""
    rows = RoleHolding.objects.select_related("role", "identity").filter(identity=identity, token=None)
    for holding in rows:
        activate_role(holding)


def _replace_role_token(holding: RoleHolding, token: Token | None) -> None:
    Token.objects.filter(holding=holding).update(former_holding=holding)
    RoleHolding.objects.filter(pk=holding.pk).update(token=token)
    holding.token = token


def _list_valid_tokens(*conditions: Q, **filters: object) -> list[Token]:
    return list(Token.objects.filter(*conditions, revoked_at=None, expires_at__gt=timezone.now(), **filters))


def get_role(name: str) -> Role:
    """Return the role; if there is none, raise Refusal with the existing names."""
    built_in = BUILT_IN_ROLES.get(name)
    if built_in is not None:
        values = {"title": built_in.title, "capabilities": list(built_in.capabilities), "built_in": True}
        role, created = Role.objects.get_or_create(name=name, defaults=values)
        if not created and (role.capabilities != values["capabilities"] or not role.built_in):
            Role.objects.filter(pk=role.pk).update(**values)
            role.refresh_from_db()
        return role
    custom_role = Role.objects.filter(name=name).first()
    if custom_role is None:
        refusal = not_found("role", name[:80])
        names = {*BUILT_IN_ROLES, *Role.objects.values_list("name", flat=True)}
        refusal.hint = (
            f"one of {', '.join(sorted(names))}; `{DMS} people roles add NAME PATH...` creates another"
        )
        raise refusal
    return custom_role


def get_role_name(identity: Identity) -> str:
    """Return the name of an identity's role, empty if it has none."""
    return RoleHolding.objects.filter(identity=identity).values_list("role__name", flat=True).first() or ""


def load_role_lapse(identity: Identity, *, is_account_active: bool = True) -> RoleLapse:
    """Return why an identity no longer has the rights of its role; empty if it has them, or has no role."""
    holding = RoleHolding.objects.select_related("role", "token").filter(identity=identity).first()
    return holding.detect_lapse(is_account_active=is_account_active) if holding else ""


def require_can_grant(giver: Identity | None, paths: Iterable[str], what: str) -> None:
    """Raise Refusal if `giver` gives or takes rights that they do not have; None is the site itself.

    The paths that every account needs (`PERSONAL_CAPABILITIES`) are not checked.
    """
    if giver is None:
        return
    decisions = {path: authorize(giver, path) for path in paths if path not in PERSONAL_CAPABILITIES}
    denied_paths = [path for path, decision in decisions.items() if not decision.allowed]
    if denied_paths:
        raise Refusal(
            "not_authorized",
            f"{giver} may not give or take {what}: it holds {', '.join(denied_paths)}, which {giver} may not do",
            status=403,
            hint=f"ask an administrator of this site for the capability {denied_paths[0]}",
            reasons=tuple(Reason("capability", decisions[path].why, needed=path) for path in denied_paths),
            capability=denied_paths[0],
        )


def require_own_person(user: User) -> None:
    """Raise Refusal for a guest account. A role, a team or a password would open the site to it."""
    if Identity.objects.filter(user=user, kind=Identity.Kind.GUEST).exists():
        raise Refusal(
            "guest_account",
            f"{user} is a guest, and not one of this site's people",
            status=409,
            hint=f"`{DMS} lending` shows the guests; `{DMS} people invite` gives them a separate account with a role",
        )


def assign_role(user: User, name: str, *, by: Identity | None = None) -> RoleHolding:
    """Give the account this role in place of its present one. A disabled account gets the rights once it is enabled."""
    require_own_person(user)
    role = get_role(name)
    identity = ensure_user_identity(user)
    with transaction.atomic():
        present = RoleHolding.objects.select_related("role", "token").filter(identity=identity).first()
        require_can_grant(by, role.capabilities, f"the role {role}")
        if present is not None:
            require_can_grant(by, present.role.capabilities, f"the role {present.role}")
        if role.name != ADMIN:
            require_another_administrator(user)
        _set_admin_flags(user, identity, role.name == ADMIN)
        holding, _ = RoleHolding.objects.update_or_create(
            identity=identity, defaults={"role": role, "since": timezone.now()}
        )
        if user.is_active:
            activate_role(holding)
        else:
            # A token revoked by hand belonged to the earlier role, and would keep the new role from taking effect.
            RoleHolding.objects.filter(pk=holding.pk, token__revoked_at__isnull=False).update(token=None)
        announce_identity_change(identity)
    return holding


def require_another_administrator(user: User) -> None:
    """Raise Refusal if `user` is the last active administrator. Call this inside the transaction that removes them."""
    if not user.is_superuser:
        return
    # The rows are locked in one order: if two administrators disable each other, the second sees the first change.
    administrators = User.objects.select_for_update(no_key=True).filter(is_superuser=True, is_active=True)
    if not set(administrators.order_by("pk").values_list("pk", flat=True)) - {user.pk}:
        raise Refusal(
            "last_administrator",
            f"{user} is the only administrator left",
            status=409,
            hint=f"`{DMS} people add NAME --admin` creates another one",
        )


def _set_admin_flags(user: User, identity: Identity, admin: bool) -> None:
    if user.is_superuser and not admin:
        remove_root_anchor(identity.did)
    if (user.is_superuser, user.is_staff) != (admin, admin):
        user.is_superuser = user.is_staff = admin
        user.save(update_fields=["is_superuser", "is_staff"])


def list_roles() -> list[Role]:
    """Return all roles, the built-in ones first, from the fewest rights to the most."""
    built = [get_role(name) for name in BUILT_IN_ROLES]
    return built + list(Role.objects.exclude(name__in=BUILT_IN_ROLES).order_by("name"))


def save_role(
    name: str, capabilities: Iterable[str], title: str | None = None, *, by: Identity | None = None
) -> Role:
    """Create a role, or change the capabilities of one, which changes the rights of its holders at once.

    Without `title`, the role keeps the one that it has.
    """
    requested_paths = list(capabilities)
    reasons = (*check_role_name(name), *check_capability_paths(requested_paths))
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("invalid_role", detail, status=422, hint=reasons[0].hint, reasons=reasons)
    if name in BUILT_IN_ROLES:
        raise Refusal(
            "built_in_role",
            f"the role {name} is built in: each release sets its capabilities",
            status=409,
            hint="create your own role under another name",
        )
    paths = list(normalize_capabilities(requested_paths))
    require_can_grant(by, paths, f"the role {name}")
    with transaction.atomic():
        present = Role.objects.select_for_update().filter(name=name).first()
        if present is not None:
            require_can_grant(by, present.capabilities, f"the role {name}")
        titled = {} if title is None else {"title": title[:200]}
        role, _ = Role.objects.update_or_create(name=name, defaults={"capabilities": paths, **titled})
        _renew_holder_tokens(role)
    return role


def remove_role(name: str, *, by: Identity | None = None) -> None:
    """Remove a role; raise Refusal if it is built in or somebody has it."""
    role = get_role(name)
    if role.built_in:
        raise Refusal(
            "built_in_role",
            f"the role {name} is built in",
            status=409,
            hint="built-in roles cannot be removed",
        )
    require_can_grant(by, role.capabilities, f"the role {name}")
    with transaction.atomic():
        held = RoleHolding.objects.filter(role=role).select_related("identity")
        teams = role.team_memberships.select_related("identity", "team__organisation")
        holders = [str(row.identity) for row in held] + [f"{row.identity} in {row.team}" for row in teams]
        if holders:
            raise Refusal(
                "role_in_use",
                f"the role {name} is held by {', '.join(holders[:5])}",
                status=409,
                hint=f"give them another one first: `{DMS} people role NAME ROLE`",
            )
        role.delete()


def _renew_holder_tokens(role: Role) -> int:
    """Give every holder a token for the present capabilities of the role. A token revoked by hand stays revoked."""
    count = 0
    now = timezone.now()
    for holding in role.holdings.select_related("identity", "token"):
        token = holding.token
        if role.name == ADMIN or token is None or token.revoked_at is not None:
            continue
        if (
            has_same_capabilities(token.capabilities, list_role_paths(role))
            and token.expires_at - now > LIFETIME / 2
        ):
            continue
        with transaction.atomic():
            activate_role(holding)
            announce_identity_change(holding.identity)
        count += 1
    return count


def reconcile_roles() -> int:
    """Bring roles and their holders up to this release; return how many accounts got another token.

    Built-in roles get the paths of this release. Tokens that do not match their role, or whose lifetime is more than
    half over, are replaced. Disabled accounts lose the rights that releases before 0.5 left them; no migration can do
    that, because the node signs the revocations. Calling this again changes nothing.
    """
    for user in User.objects.select_related("identity").filter(is_active=False, identity__isnull=False):
        with transaction.atomic():
            if User.objects.select_for_update().filter(pk=user.pk, is_active=False).exists():
                suspend_role(user.identity)
    return sum(_renew_holder_tokens(role) for role in list_roles())
