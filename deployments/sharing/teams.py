"""The team with which a deployment is shared. Its owner is always a person."""

from typing import Final

from django.db import transaction
from django.db.models import QuerySet

from capabilities.models import Identity, Team, TeamMembership
from capabilities.people.services import describe_team_denial, get_visible_team
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, is_root
from capabilities.token.rules.chains import covered
from deployments.exec.services import recheck_ssh_logins
from deployments.models import Deployment
from deployments.rules.events import EventKind
from deployments.rules.sharing import Level
from deployments.services.timeline import (
    broadcast_deployment_change,
    build_deployment_path,
    record_timeline_event,
)
from deployments.statements.access import SharedWithTeam
from node.notices.rules import Kind
from node.notices.services import notify_person
from node.pages.live import format_account_group, publish_live_update

START: Final = "/dms/node/deployment/start"


def list_permitted_teams(identity: Identity, path: str) -> list[str]:
    """Return the teams in which the identity's role includes `path`."""
    rows = TeamMembership.objects.filter(identity=identity).select_related("role", "team__organisation")
    return sorted(str(row.team) for row in rows if covered(tuple(row.role.capabilities), [path]))


def require_permitted_team(identity: Identity, name: str, path: str) -> Team:
    """Return the team with this name; raise Refusal if the identity's role in it does not include `path`."""
    team = get_visible_team(identity, name)
    _require_team_role(identity, team, path)
    return team


def require_owner_permission(owner: Identity, team: Team | None, path: str) -> None:
    """Raise Refusal unless the owner of work that starts by itself may invoke `path` now, also for its team."""
    if owner.user is not None and not owner.user.is_active:
        hint = "an admin can open the account again"
        raise Refusal("not_authorized", f"the account of {owner} is closed", status=403, hint=hint)
    if not (decision := authorize(owner, path)).allowed:
        text = f"{owner} may no longer invoke {path}: {decision.why}"
        raise Refusal("not_authorized", text, status=403, hint="ask an admin for a role that deploys")
    if team is not None:
        _require_team_role(owner, team, path)


def require_start_permission(deployment: Deployment) -> None:
    """Raise Refusal unless its owner could run `start` now. A role in its team limits only other people."""
    require_owner_permission(deployment.owner, None, START)


def _require_team_role(identity: Identity, team: Team, path: str) -> None:
    reason = "" if is_root(identity) else describe_team_denial(identity, team.pk, path)
    if reason:
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {path} for {team}: {reason}",
            status=403,
            hint=f"ask an admin of {team.organisation} for a role in the team that includes {path}",
            capability=path,
        )


def require_deployment_owner(deployment: Deployment, actor: Identity) -> None:
    """Raise Refusal `not_authorized` unless `actor` may share the deployment."""
    if deployment.owner_id != actor.pk and not is_root(actor):
        raise Refusal(
            "not_authorized",
            f"{deployment.name} belongs to {deployment.owner}: only they or an administrator may share it",
            status=403,
            hint=f"ask {deployment.owner}",
        )


def broadcast_rights_change(people: QuerySet[Identity]) -> None:
    """Let the open connections of these people check their rights after the commit."""
    user_ids = [user for user in people.values_list("user", flat=True) if user]
    publish_live_update(*map(format_account_group, user_ids))
    recheck_ssh_logins(user_ids)


def notify_of_sharing(
    deployment: Deployment, person: Identity, level: Level | None, *, actor: Identity
) -> None:
    """Tell a person that a deployment is shared with them at `level`, or with their team.

    They are told once, so that nobody can fill their mail by sharing again and again.
    """
    if person.pk not in (actor.pk, deployment.owner_id):
        notify_person(
            person,
            Kind.SHARED,
            key=deployment.pk,
            title=f"{actor} has shared {deployment.name} with you",
            text=f"You may {level.words}." if level else f"It is shared with the team {deployment.team}.",
            path=build_deployment_path(deployment.pk),
        )


def set_deployment_team(
    deployment: Deployment,
    team: Team | None,
    *,
    actor: Identity,
    level: Level = Level.MANAGE,
    notify_members: bool = True,
) -> None:
    """Share the deployment with a team instead of the previous one, or with no team.

    `notify_members`: its members hear of it.
    """
    require_deployment_owner(deployment, actor)
    with transaction.atomic():
        # Announce before the change as well, to update the pages of the previous team's members.
        broadcast_deployment_change(deployment)
        broadcast_rights_change(Identity.objects.filter(team_memberships__team=deployment.team_id or 0))
        Deployment.objects.filter(pk=deployment.pk).update(team=team, team_level=level)
        deployment.team, deployment.team_level = team, level
        event = SharedWithTeam(str(team) if team else None, str(actor))
        record_timeline_event(deployment, EventKind.NOTICE, event, actor=actor.did)
        broadcast_deployment_change(deployment)
        for member in Identity.objects.filter(team_memberships__team=team) if team and notify_members else ():
            notify_of_sharing(deployment, member, None, actor=actor)
