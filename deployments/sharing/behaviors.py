"""The behaviors that share a deployment with people and a team, and leave a shared one."""

from django.db import transaction
from pydantic import Field

from capabilities.models import Identity
from capabilities.people.naming import format_qualified_name
from capabilities.people.services import list_team_ids, resolve_identity
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment, Sharing
from deployments.rules.events import EventKind
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.selectors import list_sharing_parties
from deployments.sharing.teams import (
    broadcast_rights_change,
    notify_of_sharing,
    require_deployment_owner,
    require_permitted_team,
    set_deployment_team,
)
from deployments.statements.access import SharedWithPerson
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.phrases import ConditionalPhrase
from node.pages.live import publish_live_update


class ShareRequest(Message):
    """A deployment, a person or a team, and what they may do with it."""

    id: str = Field(alias="ID")
    name: str = Field(
        "",
        alias="With",
        max_length=160,
        description="Name of an account, or ORGANISATION/TEAM; empty: change nothing.",
    )
    level: Level | None = Field(
        None, alias="Level", description="`see`, `use` or `manage`; without it, the sharing ends."
    )


class PartyEntry(Message):
    """A person or a team with whom the deployment is shared."""

    name: str = Field(alias="Name")
    level: Level = Field(alias="Level")
    team: bool = Field(
        alias="Team", description="A team. Its members may do what their role there includes as well."
    )


class ShareResponse(Message):
    """The deployment and everybody with whom it is shared."""

    id: str = Field(alias="ID")
    shared: list[PartyEntry] = Field(alias="Shared")


@behavior(
    "/dms/node/deployment/share",
    request=ShareRequest,
    response=ShareResponse,
    changes=True,
    audit=ConditionalPhrase(
        "With",
        "",
        ConditionalPhrase(
            "Level", "", "share {ID:deployment} with {With}", "stop sharing {ID:deployment} with {With}"
        ),
        "look up with whom {ID:deployment} is shared",
    ),
    share=Level.MANAGE,  # only to read the list: the owner changes it
)
def deployment_share(call: Call, request: ShareRequest) -> ShareResponse:
    """Share a deployment with a person or a team, or end that, and return with whom it is shared."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    if request.name:
        share_deployment(deployment, request.name, request.level, actor=call.invoker, path=call.path)
    return ShareResponse(
        id=deployment.pk,
        shared=[
            PartyEntry(name=party.name, level=party.level, team=party.team)
            for party in list_sharing_parties(deployment)
        ],
    )


class LeaveRequest(Message):
    """A deployment that somebody shares with the caller."""

    id: str = Field(alias="ID")


class LeaveResponse(Message):
    """The deployment that is no longer shared with the caller."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name", description="As OWNER/NAME.")


@behavior(
    "/dms/node/deployment/share/leave",
    request=LeaveRequest,
    response=LeaveResponse,
    changes=True,
    audit="leave the shared {ID:deployment}",
)
def deployment_leave(call: Call, request: LeaveRequest) -> LeaveResponse:
    """Give up what somebody shares with the caller, at any level. The deployment itself does not change."""
    deployment = deployment_get(call.invoker, request.id)
    leave_shared_deployment(deployment, call.invoker)
    return LeaveResponse(id=deployment.pk, name=format_qualified_name(deployment.owner, deployment.name))


def share_deployment(
    deployment: Deployment, name: str, level: Level | None, *, actor: Identity, path: str
) -> None:
    """Share the deployment with a person or a team at a level; None ends it. A new team replaces the previous one."""
    if "/" in name:
        if level is None and name != str(deployment.team or ""):
            raise _build_not_shared_refusal(deployment, name)
        team = require_permitted_team(actor, name, path) if level else None
        set_deployment_team(deployment, team, actor=actor, level=level or Level.MANAGE)
        return
    require_deployment_owner(deployment, actor)
    person = resolve_identity(name, "give the name of an account, or ORGANISATION/TEAM")
    if person.pk == deployment.owner_id or person.kind != Identity.Kind.USER or person.is_disabled:
        reason = "owns it" if person.pk == deployment.owner_id else "cannot log in here"
        raise Refusal(
            "invalid_request", f"{deployment.name} cannot be shared with {person}, who {reason}", status=422
        )
    _set_person_level(deployment, person, level, actor=actor)


def leave_shared_deployment(deployment: Deployment, person: Identity) -> None:
    """End the sharing of a deployment with a person at their own request."""
    if not deployment.sharings.filter(identity=person).exists():
        refusal = _build_not_shared_refusal(deployment, str(person))
        if deployment.owner_id == person.pk:
            refusal.hint = "this one is your own; name that of another person as OWNER/NAME"
        elif deployment.team_id in list_team_ids(person):
            refusal.hint = f"it is shared with the team {deployment.team}; ask {deployment.owner} to end that"
        raise refusal
    _set_person_level(deployment, person, None, actor=person)


def _set_person_level(
    deployment: Deployment, person: Identity, level: Level | None, *, actor: Identity
) -> None:
    with transaction.atomic():
        Deployment.objects.select_for_update().get(pk=deployment.pk)
        if level is None:
            publish_live_update(
                f"identity.{person.pk}"
            )  # `announce` no longer reaches the pages of this person
            if not deployment.sharings.filter(identity=person).delete()[0]:
                raise _build_not_shared_refusal(deployment, str(person))

        else:
            Sharing.objects.update_or_create(
                deployment=deployment, identity=person, defaults={"level": level}
            )
            notify_of_sharing(deployment, person, level, actor=actor)
        broadcast_rights_change(Identity.objects.filter(pk=person.pk))
        deployment.with_people = deployment.sharings.exists()
        Deployment.objects.filter(pk=deployment.pk).update(with_people=deployment.with_people)
        event = SharedWithPerson(str(person), level, str(actor))
        record_timeline_event(deployment, EventKind.NOTICE, event, actor=actor.did)
        broadcast_deployment_change(deployment)


def _build_not_shared_refusal(deployment: Deployment, name: str) -> Refusal:
    return Refusal("not_found", f"{deployment.name} is not shared with {name[:130]}", status=404)
