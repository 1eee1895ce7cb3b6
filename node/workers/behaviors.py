"""Behaviors that invite a worker node, and that redeem its invitation."""

from datetime import timedelta

from django.conf import settings
from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.workers.services import invite_worker_node, issue_worker_credentials

HOUR_S = 3_600.0


class WorkerInviteRequest(Message):
    """An invitation for one machine to become a worker node of this site."""

    node: str = Field(
        "",
        alias="Node",
        max_length=64,
        pattern=r"^([A-Za-z0-9][A-Za-z0-9._-]*)?$",
        description="Name of the new node; empty: the name of the machine.",
    )
    host: bool = Field(False, alias="Host", description="The machine gets the site's keys, and may lead it.")
    hours: float = Field(
        NUMBERS.worker_invitation_lifetime_s / HOUR_S,
        alias="Hours",
        gt=0,
        le=24 * 30,
        description="Hours until the invitation expires.",
    )


class WorkerInviteResponse(Message):
    """The command to run on the other machine. It is shown only once."""

    id: int = Field(alias="ID")
    command: str = Field(alias="Command")
    link: str = Field(alias="Link")
    release: str = Field(alias="Release", description="Release that the other machine must run.")
    expires_at: str = Field(alias="ExpiresAt")
    warnings: list[str] = Field(
        default_factory=list, alias="Warnings", description="Reasons that may keep the machine from joining."
    )


class WorkerRedeemRequest(Message):
    """The redemption of an invitation, signed with the key in its link."""

    key: str = Field(
        alias="Key", pattern="^[0-9a-f]{64}$", description="X25519 public key for this one response, in hex."
    )


class WorkerRedeemResponse(Message):
    """The addresses of the site's database and broker, encrypted for the key of the request."""

    key: str = Field(alias="Key", description="The site's X25519 public key for this one response, in hex.")
    sealed: str = Field(
        alias="Sealed",
        description="Nonce (12 bytes) and AES-256-GCM ciphertext in hex; the key is HKDF-SHA256 of the X25519 secret.",
    )


@behavior(
    "/dms/node/workers/invite",
    request=WorkerInviteRequest,
    response=WorkerInviteResponse,
    changes=True,
    audit="invite a machine[ as {Node}]",
)
def workers_invite(call: Call, request: WorkerInviteRequest) -> WorkerInviteResponse:
    """Create the command with which another machine joins this site as a worker node."""
    lifetime = timedelta(hours=request.hours)
    row, link, warnings = invite_worker_node(call, name=request.node, lifetime=lifetime, host=request.host)
    name = f" --node {request.node}" if request.node else ""
    # Where the site is a service, its further machines become services, too. They have only a checkout so far.
    command = "sudo ./dms site install" if settings.DMS_HOME.is_service_home else f"{DMS} machines worker"
    return WorkerInviteResponse(
        id=row.pk,
        command=f"{command}{name} --join '{link.text()}'",
        link=link.text(),
        release=call.node.release,
        expires_at=row.expires_at.isoformat(),
        warnings=warnings,
    )


@behavior(
    "/dms/node/workers/redeem",
    request=WorkerRedeemRequest,
    response=WorkerRedeemResponse,
    changes=True,
    audit="join as a worker node",
)
def workers_redeem(call: Call, request: WorkerRedeemRequest) -> WorkerRedeemResponse:
    """Return the addresses of the site's database and broker to the invited machine. Only the key in the invitation
    link may call this."""
    response = issue_worker_credentials(call, request.key)
    return WorkerRedeemResponse(key=response["Key"], sealed=response["Sealed"])
