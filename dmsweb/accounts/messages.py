"""Requests and responses about people: accounts and roles."""

from pydantic import Field

from capabilities.people.rules import RoleLapse
from node.actors.rules.message import Message
from node.permissions.ways import WaysLeft


class RoleEntry(Message):
    """A role and its capabilities."""

    name: str = Field(alias="Name")
    title: str = Field("", alias="Title")
    capabilities: list[str] = Field(alias="Capabilities")
    built_in: bool = Field(False, alias="BuiltIn", description="Each release sets its capabilities.")
    holders: int = Field(0, alias="Holders")


class RoleListResponse(Message):
    """All roles."""

    roles: list[RoleEntry] = Field(alias="Roles")


class RoleSetRequest(Message):
    """The name and capabilities of a role.

    An existing role of that name changes, and with it the rights of its holders.
    """

    name: str = Field(alias="Name")
    capabilities: list[str] = Field(alias="Capabilities")
    title: str | None = Field(None, alias="Title", max_length=200, description="Without it, the title stays.")


class RoleNameRequest(Message):
    """The name of a role."""

    name: str = Field(alias="Name")


ROLE_LAPSE_HELP = "Why the role gives no rights: its token is `revoked` or `expired`. Empty while it holds."


class AccountEntry(Message):
    """An account."""

    name: str = Field(alias="Name")
    did: str = Field("", alias="DID")
    role: str = Field("", alias="Role", description="Empty if the account has no role.")
    role_lapse: RoleLapse = Field("", alias="RoleLapse", description=ROLE_LAPSE_HELP)
    admin: bool = Field(False, alias="Admin")
    active: bool = Field(True, alias="Active")
    machine_user: str = Field(
        "",
        alias="MachineUser",
        description="The user of the machines as whom the person's containers write to folders of a machine.",
    )


class UserRoleResponse(AccountEntry, WaysLeft):
    """An account, and the ways by which it still has capabilities of its former role."""


class ListedAccount(AccountEntry):
    """An account with its teams, its last login and its limits."""

    teams: list[str] = Field(default_factory=list, alias="Teams")
    last_login: str | None = Field(None, alias="LastLogin")
    limits: list[str] = Field(
        default_factory=list,
        alias="Limits",
        description="The most that the account may use at once, such as `4 cores`; empty: no limits.",
    )


class UserListResponse(Message):
    """All accounts."""

    users: list[ListedAccount] = Field(alias="Users")


class UserNameRequest(Message):
    """The name of an account."""

    name: str = Field(alias="Name", max_length=150)


class UserAddRequest(Message):
    """The name and role of a new account, which is entered with a login link."""

    name: str = Field(alias="Name", max_length=150)
    role: str = Field("deployer", alias="Role")


class UserMachineRequest(Message):
    """The name of an account, and a user of the machines. An empty user removes the present one."""

    name: str = Field(alias="Name", max_length=150)
    machine_user: str = Field(alias="MachineUser", max_length=32)


class UserRoleRequest(Message):
    """The name of an account and its new role. Without a role, the response says which one the account has."""

    name: str = Field(alias="Name", max_length=150)
    role: str = Field("", alias="Role")
