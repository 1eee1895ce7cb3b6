"""Requests and responses about secrets. No response contains a value."""

import base64
from typing import Literal

from pydantic import Field

from capabilities.rules.refusal import Refusal
from node.actors.rules.message import Message

TEAM = "Organisation/team to which it belongs; empty: the caller."


class SecretSetRequest(Message):
    """The name and the value of a secret: text, or bytes in base64."""

    name: str = Field(alias="Name", min_length=1, max_length=100)
    secret: str = Field("", alias="Secret", description="The value. Nobody can read it back.")
    secret_base64: str = Field("", alias="SecretBase64", description="A value that is no text, in base64.")
    team: str = Field("", alias="Team", max_length=130, description=TEAM)
    restart: bool = Field(False, alias="Restart", description="Restart the running allocations that use it.")
    numbered: bool = Field(
        False,
        alias="Numbered",
        description="Change no existing secret: return the secret `Name.N` that has this value, or store the next one.",
    )

    def value(self) -> bytes:
        """Return the value; raise Refusal if it is given twice or is not base64."""
        if self.secret and self.secret_base64:
            raise Refusal("invalid_request", "Secret and SecretBase64 exclude each other", status=422)
        try:
            return base64.b64decode(self.secret_base64, validate=True) or self.secret.encode()
        except ValueError:
            raise Refusal("invalid_request", "SecretBase64: the value is not base64", status=422) from None


class SecretUser(Message):
    """An unfinished or stopped deployment, a schedule or a running array that uses a secret."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    kind: Literal["deployment", "schedule", "array"] = Field(alias="Kind")
    stopped: bool = Field(False, alias="Stopped", description="It needs the secret when it is started again.")

    @property
    def display_name(self) -> str:
        """Its name in a sentence."""
        if self.stopped:
            return f"the stopped deployment {self.name}"
        return self.name if self.kind == "deployment" else f"the {self.kind} {self.name}"


class SecretRestart(Message):
    """A service that runs with the secret, and whether it restarts."""

    name: str = Field(alias="Name", description="The deployment and the service, such as `shop: web`.")
    problem: str = Field("", alias="Problem", description="Why it does not restart. Empty if it does.")


class SecretSetResponse(Message):
    """The stored secret, its users, and the allocations that restart to get the new value."""

    ok: bool = Field(True, alias="OK")
    name: str = Field(alias="Name", description="With its team before it, as ensembles may write it.")
    new: bool = Field(alias="New")
    used_by: list[SecretUser] = Field(alias="UsedBy")
    restarted: list[str] = Field(
        alias="Restarted", description="Allocations that have been asked to restart."
    )
    not_restarted: list[str] = Field(alias="NotRestarted", description="Others, each with the reason.")
    restarts: list[SecretRestart] = Field(
        default_factory=list, alias="Restarts", description="Both of these, by the names of their services."
    )


class SecretListRequest(Message):
    """The part of the list to return."""

    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class SecretItem(Message):
    """A secret without its value."""

    name: str = Field(alias="Name")
    owner: str = Field(alias="Owner", description="DID of the owner; empty for the secret of a team.")
    owner_name: str = Field(alias="OwnerName")
    team: str = Field(alias="Team")
    changed_at: str = Field(alias="ChangedAt")
    changed_by: str = Field(alias="ChangedBy", description="Name of the person who set the value.")
    used_by: list[SecretUser] = Field(alias="UsedBy")


class SecretListResponse(Message):
    """Secrets by name, and the number of all."""

    secrets: list[SecretItem] = Field(alias="Secrets")
    total: int = Field(alias="Total")


class SecretCheckRequest(Message):
    """The names of secrets, by the place that names them."""

    named: dict[str, list[str]] = Field(alias="Named", max_length=1_000)


class SecretCheckResponse(Message):
    """The secrets that deployments of the caller would not find: path, message, hint."""

    missing: list[dict[str, str]] = Field(alias="Missing")


class SecretDeleteRequest(Message):
    """The secret to delete."""

    name: str = Field(alias="Name", min_length=1, max_length=100)
    team: str = Field("", alias="Team", max_length=130, description=TEAM)
    force: bool = Field(False, alias="Force", description="Delete it although it is in use.")


class SecretDeleteResponse(Message):
    """`OK` means that the secret is gone. Containers that run keep the value until they end."""

    ok: bool = Field(True, alias="OK")
    name: str = Field(alias="Name")
    used_by: list[SecretUser] = Field(alias="UsedBy")


class AllocationSecretsRequest(Message):
    """An allocation that the caller starts, and the orchestrator's bidding round."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    alloc_name: str = Field(alias="AllocName", min_length=1, max_length=520)


class AllocationSecretsResponse(Message):
    """The values, encrypted for the key of the caller."""

    sealed: str = Field(
        alias="Sealed", description="A sealed box of libsodium for the caller's key, in base64."
    )
