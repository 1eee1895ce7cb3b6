"""Behaviors for invitations of people."""

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.computer.links import add_computer_link, list_computer_link_warnings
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
    for_computer: bool = Field(
        False,
        alias="Computer",
        description="Also create a link for `machines join` on the person's computer.",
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
    computer_link: str | None = Field(
        None,
        alias="ComputerLink",
        description="The link for a computer. Only one of the two links can be used.",
    )
    warnings: list[str] | None = Field(
        None, alias="Warnings", description="Reasons that may keep the computer from joining."
    )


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
    response = _serialize_invitation(row) | {"Link": f"{get_site_address()}{path}"}
    if request.for_computer:
        link = add_computer_link(call, row)
        response |= {"ComputerLink": link.text(), "Warnings": list_computer_link_warnings(call, link) or None}
    return InviteResponse.model_validate(response)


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
