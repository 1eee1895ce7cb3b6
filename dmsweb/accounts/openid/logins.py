"""Sets role and teams after a login through the identity provider, and ends the login when the provider says so."""

from __future__ import annotations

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
from dmsweb.accounts.live import identity_changed
from dmsweb.accounts.models import User
from dmsweb.accounts.openid.provider import PROVIDER, provider_groups
from dmsweb.accounts.openid.rules.groups import EVERYBODY, for_everybody, groups_in, role_for, teams_for
from dmsweb.accounts.roles import role_assign, role_get, role_of

logger = logging.getLogger(__name__)
GROUPS = "/dms/me/provider/groups"
ENDED = "/dms/me/provider/logout"


@receiver(user_logged_in)
def provider_logged_in(request: HttpRequest, user: User, sociallogin: Any = None, **_: Any) -> None:
    """Apply the person's groups, and note which login at the provider this one follows from."""
    if sociallogin is None or sociallogin.account.provider != PROVIDER:
        return
    told = sociallogin.account.extra_data
    meant = provider_groups()
    if meant.rules:
        groups = groups_in(told, meant.claim, omits_empty=meant.omits_empty)
        groups_apply(user, groups, get_caller_address(request))
    # The login ends after this time, because not every provider announces that it has locked somebody out.
    request.session.set_expiry(timezone.now() + timedelta(seconds=NUMBERS.oidc_login_max_s))
    UserSession.objects.create_from_request(request)
    follows = {"sub": sociallogin.account.uid, "sid": str(told.get("id_token", {}).get("sid", ""))}
    UserSession.objects.filter(session_key=request.session.session_key).update(data={PROVIDER: follows})


def groups_apply(user: User, groups: frozenset[str] | None, address: str) -> None:
    """Give the person the role and the teams of their groups. What cannot be given is logged and left out.

    If the groups are unknown (None), the person loses nothing.
    """
    identity, meant = ensure_user_identity(user), provider_groups()
    rules = meant.rules
    if groups is None:
        if any(rule.group != EVERYBODY for rule in rules):
            text = (
                "the identity provider sent no list of groups in the claim %s: %s keeps their role and teams"
            )
            logger.warning(text, meant.claim, user)
        places = TeamMembership.objects.filter(identity=identity).select_related("team__organisation")
        rules = tuple(for_everybody(rules, role_of(identity), {str(place.team) for place in places}))
        groups = frozenset()
    with record_changes() as recorder, transaction.atomic():
        role = role_for(rules, groups)
        if role is not None and role != role_of(identity):
            _attempt(lambda: role_assign(user, role), f"the role {role} for {user}")
        for name, place in teams_for(rules, groups).items():
            _attempt(lambda name=name, place=place: _team(identity, name, place), f"{name} for {user}")
    if changes := recorder.document():
        identity_changed(identity)
        record_audit_entry(
            actor=identity.did,
            path=GROUPS,
            outcome=AuditEntry.Outcome.ALLOWED,
            source="web",
            remote_addr=address,
            request={"Groups": sorted(groups)[:50]},
            changes=changes,
        )


def logins_end(sub: str, sid: str) -> int:
    """End the logins that follow from a login at the provider, or all of a person's if `sid` is empty."""
    wanted = {f"data__{PROVIDER}__{name}": value for name, value in (("sub", sub), ("sid", sid)) if value}
    logins = list(UserSession.objects.filter(**wanted).select_related("user")) if wanted else []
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


def _team(identity: Identity, name: str, role: str | None) -> None:
    organisation, _, team = name.partition("/")
    found = Team.objects.filter(organisation__name=organisation, name=team).first()
    if found is None:
        raise Refusal("not_found", f"there is no team {name}", status=404)
    if role is None:
        TeamMembership.objects.filter(team=found, identity=identity).delete()
        return
    Membership.objects.get_or_create(organisation=found.organisation, identity=identity)
    present = TeamMembership.objects.filter(team=found, identity=identity).select_related("role").first()
    if present is None or present.role.name != role:
        values = {"role": role_get(role)}
        TeamMembership.objects.update_or_create(team=found, identity=identity, defaults=values)


def _attempt(step: Any, what: str) -> None:
    try:
        with transaction.atomic():
            step()
    except Refusal as refusal:
        logger.warning("the groups of the identity provider cannot give %s: %s", what, refusal.detail)
