"""The behaviors that share a deployment, and leave a shared one."""

from pydantic import Field

from capabilities.people.naming import format_qualified_name
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.sharing.selectors import list_sharing_parties
from deployments.sharing.services import leave_shared_deployment, share_deployment
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.phrases import ConditionalPhrase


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
