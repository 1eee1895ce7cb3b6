"""Sets role and teams after a login through the identity provider, and ends the login when the provider says so."""

import logging
from datetime import timedelta
from typing import Any

from allauth.account.signals import user_logged_in
from allauth.usersessions.models import UserSession
from django.db import transaction
from django.dispatch import receiver
from django.http import HttpRequest
from django.utils import timezone

from capabilities.audit.recorder import record_changes
from capabilities.caller import get_caller_address
from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry, Identity, Membership, Team, TeamMembership
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity, record_audit_entry
from dmsweb.accounts.live import announce_identity_change
from dmsweb.accounts.models import User
from dmsweb.accounts.openid.provider import PROVIDER, load_group_settings
from dmsweb.accounts.roles import assign_role, get_role, get_role_name
from dmsweb.accounts.rules.claims import (
    EVERYBODY,
    extract_groups,
    resolve_site_role,
    resolve_team_roles,
    select_fallback_rules,
)

logger = logging.getLogger(__name__)
GROUPS = "/dms/me/provider/groups"
ENDED = "/dms/me/provider/logout"


@receiver(user_logged_in)
def on_provider_login(request: HttpRequest, user: User, sociallogin: Any = None, **_: Any) -> None:
    """Apply the person's groups, and note which login at the provider this one follows from."""
    if sociallogin is None or sociallogin.account.provider != PROVIDER:
        return
    provider_data = sociallogin.account.extra_data
    group_settings = load_group_settings()
    if group_settings.rules:
        groups = extract_groups(provider_data, group_settings.claim)
        apply_provider_groups(user, groups, get_caller_address(request))
    # The login ends after this time, because not every provider announces that it has locked somebody out.
    request.session.set_expiry(timezone.now() + timedelta(seconds=NUMBERS.oidc_login_max_s))
    UserSession.objects.create_from_request(request)
    provider_session = {
        "sub": sociallogin.account.uid,
        "sid": str(provider_data.get("id_token", {}).get("sid", "")),
    }
    UserSession.objects.filter(session_key=request.session.session_key).update(
        data={PROVIDER: provider_session}
    )


def apply_provider_groups(user: User, groups: frozenset[str] | None, address: str) -> None:
    """Give the person the role and the teams of their groups. What cannot be given is logged and left out.

    If the groups are unknown (None), the person loses nothing.
    """
    identity, group_settings = ensure_user_identity(user), load_group_settings()
    rules = group_settings.rules
    if groups is None:
        if any(rule.group != EVERYBODY for rule in rules):
            text = (
                "the identity provider sent no list of groups in the claim %s: %s keeps their role and teams"
            )
            logger.warning(text, group_settings.claim, user)
        places = TeamMembership.objects.filter(identity=identity).select_related("team__organisation")
        rules = tuple(
            select_fallback_rules(rules, get_role_name(identity), {str(place.team) for place in places})
        )
        groups = frozenset()
    with record_changes() as recorder, transaction.atomic():
        role = resolve_site_role(rules, groups)
        if role is not None and role != get_role_name(identity):
            _apply_or_log_refusal(lambda: assign_role(user, role), f"the role {role} for {user}")
        for name, place in resolve_team_roles(rules, groups).items():
            _apply_or_log_refusal(
                lambda name=name, place=place: _set_team_role(identity, name, place), f"{name} for {user}"
            )
    if changes := recorder.document():
        announce_identity_change(identity)
        record_audit_entry(
            actor=identity.did,
            path=GROUPS,
            outcome=AuditEntry.Outcome.ALLOWED,
            source="web",
            remote_addr=address,
            request={"Groups": sorted(groups)[:50]},
            changes=changes,
        )


def revoke_provider_logins(sub: str, sid: str) -> int:
    """End the logins that follow from a login at the provider, or all of a person's if `sid` is empty."""
    filters = {f"data__{PROVIDER}__{name}": value for name, value in (("sub", sub), ("sid", sid)) if value}
    logins = list(UserSession.objects.filter(**filters).select_related("user")) if filters else []
    for login in logins:
        login.end()
    for user in {login.user for login in logins}:
        record_audit_entry(
            actor=ensure_user_identity(user).did,
            path=ENDED,
            outcome=AuditEntry.Outcome.ALLOWED,
            source="web",
            request={"Logins": sum(login.user == user for login in logins)},
        )
    return len(logins)


def _set_team_role(identity: Identity, name: str, role: str | None) -> None:
    organisation, _, team = name.partition("/")
    team_row = Team.objects.filter(organisation__name=organisation, name=team).first()
    if team_row is None:
        raise Refusal("not_found", f"there is no team {name}", status=404)
    if role is None:
        TeamMembership.objects.filter(team=team_row, identity=identity).delete()
        return
    Membership.objects.get_or_create(organisation=team_row.organisation, identity=identity)
    membership = (
        TeamMembership.objects.filter(team=team_row, identity=identity).select_related("role").first()
    )
    if membership is None or membership.role.name != role:
        values = {"role": get_role(role)}
        TeamMembership.objects.update_or_create(team=team_row, identity=identity, defaults=values)


def _apply_or_log_refusal(step: Any, what: str) -> None:
    try:
        with transaction.atomic():
            step()
    except Refusal as refusal:
        logger.warning("the groups of the identity provider cannot give %s: %s", what, refusal.detail)
