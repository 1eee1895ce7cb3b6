"""Behaviors for invitations of people."""

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.invitation import services as invitations
from dmsweb.accounts.models import PersonInvitation
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.site.selectors import get_site_address


class InviteRequest(Message):
    """The role, name and team of an invited person."""

    role: str = Field("deployer", alias="Role")
    name: str = Field(
        "", alias="Name", max_length=150, description="Suggested name; the person may choose another."
    )
    days: float | None = Field(None, alias="Days", gt=0, description="Lifetime of the link in days.")
    team: str = Field(
        "", alias="Team", max_length=130, description="ORGANISATION/TEAM that the person also joins."
    )


class InvitationEntry(Message):
    """An invitation, without its link."""

    id: int = Field(alias="ID")
    name: str = Field("", alias="Name")
    role: str = Field(alias="Role")
    team: str = Field("", alias="Team")
    by: str = Field("", alias="By")
    expires_at: str = Field(alias="ExpiresAt")


class InviteResponse(InvitationEntry):
    """The invitation with its link, which only this response shows.

    If the site has no address, the link is a path of this site.
    """

    link: str = Field(alias="Link")


class InvitationListResponse(Message):
    """The invitations that can still be used."""

    invitations: list[InvitationEntry] = Field(alias="Invitations")


class InvitationRevokeRequest(Message):
    """The id of an invitation."""

    id: int = Field(alias="ID")


def _serialize_invitation(row: PersonInvitation) -> dict[str, object]:
    return {
        "ID": row.pk,
        "Name": row.name,
        "Role": row.role.name,
        "Team": str(row.team or ""),
        "By": row.created_by.name if row.created_by else "",
        "ExpiresAt": row.expires_at.isoformat(),
    }


@behavior(
    "/dms/user/invite",
    request=InviteRequest,
    response=InviteResponse,
    changes=True,
    audit="invite [{Name}|a person][ as {Role}]",
)
def user_invite(call: Call, request: InviteRequest) -> InviteResponse:
    """Invite a person. The link creates one account with this role, until it ends."""
    if call.source == "peer":
        raise Refusal(
            "not_from_afar",
            "people can only be invited on the site itself, because the link would cross the network",
            status=409,
            hint=f"{DMS} people invite",
        )
    row, path = invitations.invite_person(
        by=call.invoker, role=request.role, days=request.days, name=request.name, team=request.team
    )
    return InviteResponse.model_validate(_serialize_invitation(row) | {"Link": f"{get_site_address()}{path}"})


@behavior("/dms/user/invitation/list", request=Empty, response=InvitationListResponse)
def invitation_list(call: Call, request: Empty) -> InvitationListResponse:
    """List the invitations that can still be used."""
    rows = [
        InvitationEntry.model_validate(_serialize_invitation(row))
        for row in invitations.list_open_person_invitations()
    ]
    return InvitationListResponse(invitations=rows)


@behavior(
    "/dms/user/invitation/revoke",
    request=InvitationRevokeRequest,
    response=Empty,
    changes=True,
    audit="withdraw an invitation",
)
def invitation_revoke(call: Call, request: InvitationRevokeRequest) -> Empty:
    """Withdraw an invitation."""
    invitations.revoke_person_invitation(request.id)
    return Empty()
