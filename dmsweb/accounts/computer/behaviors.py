"""Behaviors with which computers are invited, join, are listed and revoked, and log their browsers in."""

from datetime import timedelta
from typing import Any

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.times import DAY_S
from dmsweb.accounts.computer import links, services
from dmsweb.accounts.computer.joining import join_computer
from dmsweb.accounts.computer.registrations import unseal_computer_token
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.guests.rules import INVITE_COMPUTER, JOIN
from node.models import GuestAgreement
from node.peers.services.invitations import ACCEPT


class ComputerInviteRequest(Message):
    """The lifetime of a link for a further computer."""

    days: float = Field(
        NUMBERS.person_invitation_lifetime_s / DAY_S,
        alias="Days",
        gt=0,
        le=NUMBERS.person_invitation_lifetime_max_s / DAY_S,
        description="Days for which the link is valid.",
    )


class ComputerInviteResponse(Message):
    """A link that adds a computer to the caller's account. It is shown only this once."""

    id: int = Field(alias="ID")
    link: str = Field(alias="Link")
    account: str = Field(alias="Account")
    expires_at: str = Field(alias="ExpiresAt")
    warnings: list[str] = Field(
        alias="Warnings", description="Reasons that may keep the computer from joining."
    )


class ComputerJoinRequest(Message):
    """The key and the names of a joining computer, in a message signed with the key of the link."""

    key: str = Field(
        alias="Key", pattern="^[0-9a-fA-F]{64}$", description="The computer's Ed25519 endpoint key, in hex."
    )
    proof: str = Field(
        alias="Proof",
        pattern="^[0-9a-fA-F]{128}$",
        description="That key's signature over the DIDs of the site and the link, in hex.",
    )
    name: str = Field(
        "", alias="Name", max_length=1024, description="The person's user name on the computer."
    )
    computer: str = Field("", alias="Computer", max_length=1024, description="The computer's host name.")


class ComputerJoinResponse(Message):
    """The account that the computer has joined."""

    account: str = Field(alias="Account")
    token: str = Field(alias="Token", description="An API token that lasts until the computer is revoked.")
    is_guest: bool = Field(alias="Guest")
    until: str | None = Field(
        alias="Until", description="When a guest's agreement ends; null for other people."
    )

    def wire(self) -> dict[str, Any]:
        """Return the JSON object, which keeps a null in `Until`."""
        return {"Until": None} | super().wire()


class ComputerEntry(Message):
    """A computer that has joined an account."""

    id: int = Field(alias="ID")
    name: str = Field(alias="Name")
    account: str = Field(alias="Account")
    is_guest: bool = Field(alias="Guest")
    key: str = Field(alias="Key", description="The computer's endpoint key, in hex.")
    joined_at: str = Field(alias="JoinedAt")
    last_seen_at: str | None = Field(None, alias="LastSeenAt", description="Accurate to a minute.")


class ComputerListResponse(Message):
    """The computers that the caller may see."""

    computers: list[ComputerEntry] = Field(alias="Computers")


class ComputerRevokeRequest(Message):
    """The computer to revoke."""

    id: int = Field(alias="ID")


class ComputerRevokeResponse(Message):
    """The credentials that have ended."""

    revoked: list[str] = Field(alias="Revoked", description="The computer, and all that it has created.")


class ComputerLoginResponse(Message):
    """A link that logs a browser in once."""

    path: str = Field(alias="Path")


@behavior(
    INVITE_COMPUTER,
    request=ComputerInviteRequest,
    response=ComputerInviteResponse,
    changes=True,
    audit="invite a further computer",
)
def computer_invite(call: Call, request: ComputerInviteRequest) -> ComputerInviteResponse:
    """Create a link that adds one computer to the caller's own account."""
    row, link = links.invite_own_computer(call, timedelta(days=request.days))
    return ComputerInviteResponse(
        id=row.pk,
        link=link.text(),
        account=str(call.invoker),
        expires_at=row.expires_at.isoformat(),
        warnings=links.list_computer_link_warnings(call, link),
    )


@behavior(
    JOIN,
    request=ComputerJoinRequest,
    response=ComputerJoinResponse,
    changes=True,
    audit="join this site with a computer",
    # The key of every link holds this, so that a link which admits no computer is refused with the reason.
    granted_with=ACCEPT,
)
def computer_join(call: Call, request: ComputerJoinRequest) -> ComputerJoinResponse:
    """Register the computer that uses an invitation of this site; only the key in the link may call this."""
    computer = join_computer(
        call,
        key=request.key.lower(),
        proof=bytes.fromhex(request.proof),
        user_name=request.name,
        host_name=request.computer,
    )
    agreement = GuestAgreement.objects.filter(identity=computer.identity).first()
    return ComputerJoinResponse(
        account=str(computer.identity),
        token=unseal_computer_token(computer),
        is_guest=computer.identity.is_guest_account,
        until=agreement.ends_at.isoformat() if agreement else None,
    )


@behavior("/dms/computer/list", request=Empty, response=ComputerListResponse)
def computer_list(call: Call, request: Empty) -> ComputerListResponse:
    """List the caller's computers. People who manage accounts or lending get those of everybody."""
    entries = [
        ComputerEntry(
            id=computer.pk,
            name=computer.name,
            account=str(computer.identity),
            is_guest=computer.identity.is_guest_account,
            key=computer.endpoint_key,
            joined_at=computer.created_at.isoformat(),
            last_seen_at=computer.last_seen_at.isoformat() if computer.last_seen_at else None,
        )
        for computer in services.computers_visible_to(call.invoker)
    ]
    return ComputerListResponse(computers=entries)


@behavior(
    "/dms/computer/revoke",
    request=ComputerRevokeRequest,
    response=ComputerRevokeResponse,
    changes=True,
    audit="revoke a computer",
)
def computer_revoke(call: Call, request: ComputerRevokeRequest) -> ComputerRevokeResponse:
    """Revoke a computer at once, with its API token, its logins and its connections. The account's work stays."""
    return ComputerRevokeResponse(revoked=services.revoke_computer(request.id, by=call.invoker))


@behavior(
    "/dms/me/login",
    request=Empty,
    response=ComputerLoginResponse,
    changes=True,
    audit="create a login link for a computer",
)
def me_login(call: Call, request: Empty) -> ComputerLoginResponse:
    """Create a one-time login link for the account of the calling computer. A second factor is still asked for."""
    return ComputerLoginResponse(path=services.create_computer_login_link(call.invoker))
