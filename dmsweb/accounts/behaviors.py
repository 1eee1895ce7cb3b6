"""Behaviors for accounts, roles, organisations and teams."""

from pydantic import Field

from capabilities.models import Identity, Organisation, Role
from capabilities.people import services as join_requests
from capabilities.people import services as teams
from capabilities.people.services import OpenOrganisation, OrganisationEntry
from dmsweb.accounts import messages, roles, services
from dmsweb.accounts.live import announce_identity_change
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import get_role
from dmsweb.accounts.services import get_user_by_name
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.phrases import ConditionalPhrase
from node.actors.rules.shapes import Shaped
from node.permissions.ways import list_remaining_access_routes


def _build_role_entry(role: Role) -> messages.RoleEntry:
    return messages.RoleEntry(
        name=role.name,
        title=role.title,
        capabilities=role.capabilities,
        built_in=role.built_in,
        holders=role.holdings.count(),
    )


def _build_account_entry(user: User) -> messages.AccountEntry:
    return messages.AccountEntry(
        name=user.username,
        did=user.identity.did,
        role=roles.get_role_name(user.identity),
        role_lapse=roles.load_role_lapse(user.identity, is_account_active=user.is_active),
        admin=user.is_superuser,
        active=user.is_active,
        machine_user=user.machine_user,
    )


@behavior("/dms/role/list", request=Empty, response=messages.RoleListResponse)
def role_list(call: Call, request: Empty) -> messages.RoleListResponse:
    """List the roles with their capabilities."""
    return messages.RoleListResponse(roles=[_build_role_entry(role) for role in roles.list_roles()])


@behavior(
    "/dms/role/set",
    request=messages.RoleSetRequest,
    response=messages.RoleEntry,
    changes=True,
    audit="set what the role {Name} allows",
)
def role_set(call: Call, request: messages.RoleSetRequest) -> messages.RoleEntry:
    """Create a role, or change one. A change applies to its holders at once."""
    return _build_role_entry(
        roles.save_role(request.name, request.capabilities, request.title, by=call.invoker)
    )


@behavior(
    "/dms/role/remove",
    request=messages.RoleNameRequest,
    response=Empty,
    changes=True,
    audit="remove the role {Name}",
)
def role_remove(call: Call, request: messages.RoleNameRequest) -> Empty:
    """Remove a role that nobody has."""
    roles.remove_role(request.name, by=call.invoker)
    return Empty()


@behavior("/dms/user/list", request=Empty, response=messages.UserListResponse)
def user_list(call: Call, request: Empty) -> messages.UserListResponse:
    """List the accounts with their DID, role, teams, last login and limits."""
    return messages.UserListResponse(
        users=[messages.ListedAccount.model_validate(row) for row in services.list_accounts()]
    )


@behavior(
    "/dms/user/add",
    request=messages.UserAddRequest,
    response=messages.AccountEntry,
    changes=True,
    audit="create the account {Name:person}",
)
def user_add(call: Call, request: messages.UserAddRequest) -> messages.AccountEntry:
    """Create an account with a role. The person logs in with a login link."""
    return _build_account_entry(services.create_user(request.name, role=request.role, by=call.invoker))


@behavior(
    "/dms/user/role",
    request=messages.UserRoleRequest,
    response=messages.UserRoleResponse,
    changes=True,
    audit="make {Name:person} {Role}",
)
def user_role(call: Call, request: messages.UserRoleRequest) -> messages.UserRoleResponse:
    """Give an account another role, which applies at once. Without a role, return the present one."""
    user = services.get_user_by_name(request.name)
    former_role, remaining_access = roles.get_role_name(user.identity), []
    if request.role:
        new_role = roles.assign_role(user, request.role, by=call.invoker).role
        if former_role and call.is_root:
            remaining_access = list_remaining_access_routes(
                user.identity.did,
                roles.list_role_paths(roles.get_role(former_role)),
                roles.list_role_paths(new_role),
            )
    return messages.UserRoleResponse(**dict(_build_account_entry(user)), ways=remaining_access)


@behavior(
    "/dms/user/machine",
    request=messages.UserMachineRequest,
    response=messages.AccountEntry,
    changes=True,
    audit="choose the machines' user of {Name:person}",
)
def user_machine(call: Call, request: messages.UserMachineRequest) -> messages.AccountEntry:
    """Say as which user of the machines the containers of a person write to folders of a machine."""
    return _build_account_entry(
        services.set_machine_user(services.get_user_by_name(request.name), request.machine_user.strip())
    )


@behavior(
    "/dms/user/disable",
    request=messages.UserNameRequest,
    response=messages.AccountEntry,
    changes=True,
    audit="disable {Name:person}",
)
def user_disable(call: Call, request: messages.UserNameRequest) -> messages.AccountEntry:
    """Disable an account at once: its logins, sockets and tokens end. What it owns stays."""
    return _build_account_entry(
        services.set_user_active(
            services.get_user_by_name(request.name, with_guests=True), active=False, by=call.invoker
        )
    )


@behavior(
    "/dms/user/enable",
    request=messages.UserNameRequest,
    response=messages.AccountEntry,
    changes=True,
    audit="enable {Name:person}",
)
def user_enable(call: Call, request: messages.UserNameRequest) -> messages.AccountEntry:
    """Enable a disabled account."""
    return _build_account_entry(
        services.set_user_active(
            services.get_user_by_name(request.name, with_guests=True), active=True, by=call.invoker
        )
    )


class TeamListResponse(Message):
    """The organisations of the caller, with their members and teams. Roots see all organisations."""

    organisations: list[Shaped[OrganisationEntry]] = Field(alias="Organisations")
    open: list[Shaped[OpenOrganisation]] = Field(
        default_factory=list, alias="Open", description="Other organisations that the caller may ask to join."
    )


class OrganisationRequest(Message):
    """The name of an organisation."""

    name: str = Field(alias="Name", max_length=64)


class OrganisationOpenRequest(OrganisationRequest):
    """Whether everybody on this site may ask to join an organisation."""

    open: bool = Field(True, alias="Open")


class OrganisationJoinRequest(OrganisationRequest):
    """The organisation that the caller asks to join."""

    withdraw: bool = Field(False, alias="Withdraw", description="Withdraw the request instead.")


class OrganisationMemberRequest(Message):
    """A person's level in an organisation. An empty level removes them from it."""

    organisation: str = Field(alias="Organisation", max_length=64)
    user: str = Field(alias="User", max_length=150)
    level: str = Field("member", alias="Level", description="owner, admin, member, or empty.")


class TeamRequest(Message):
    """The name of a team."""

    name: str = Field(alias="Name", max_length=130, description="ORGANISATION/TEAM.")


class TeamMemberRequest(Message):
    """A person's role in a team. An empty role removes them from it."""

    team: str = Field(alias="Team", max_length=130, description="ORGANISATION/TEAM.")
    user: str = Field(alias="User", max_length=150)
    role: str = Field("viewer", alias="Role", description="The name of a role, or empty.")


def _resolve_person(call: Call, organisation: Organisation, name: str) -> Identity:
    """Return the identity of an account. Only people who manage the organisation may look up others than themselves."""
    caller = call.invoker.user
    if caller is not None and name == caller.get_username():
        return call.invoker
    teams.require_membership_level(call.invoker, organisation)
    return get_user_by_name(name).identity


@behavior("/dms/team/list", request=Empty, response=TeamListResponse)
def team_list(call: Call, request: Empty) -> TeamListResponse:
    """List the organisations of the caller, with their members and teams."""
    return TeamListResponse(
        organisations=teams.list_visible_organisations(call.invoker),
        open=join_requests.list_joinable_organisations(call.invoker),
    )


@behavior(
    "/dms/organisation/new",
    request=OrganisationRequest,
    response=Empty,
    changes=True,
    audit="create the organisation {Name:team}",
)
def organisation_new(call: Call, request: OrganisationRequest) -> Empty:
    """Create an organisation. The caller becomes its owner."""
    teams.create_organisation(call.invoker, request.name)
    return Empty()


@behavior(
    "/dms/organisation/remove",
    request=OrganisationRequest,
    response=Empty,
    changes=True,
    audit="remove the organisation {Name}",
)
def organisation_remove(call: Call, request: OrganisationRequest) -> Empty:
    """Remove an organisation and its teams; deployments stay with their owners."""
    teams.remove_organisation(call.invoker, request.name)
    return Empty()


@behavior(
    "/dms/organisation/member",
    request=OrganisationMemberRequest,
    response=Empty,
    changes=True,
    audit=ConditionalPhrase(
        "Level",
        "member",
        "make {User:person} [{Level}|member] of {Organisation:team}",
        "remove {User:person} from {Organisation:team}",
    ),
)
def organisation_member(call: Call, request: OrganisationMemberRequest) -> Empty:
    """Make a person owner, admin or member of an organisation, or remove them from it.

    This also answers the person's request to join: with a level it is accepted, without one declined.
    """
    person = _resolve_person(
        call, teams.get_visible_organisation(call.invoker, request.organisation), request.user
    )
    teams.set_organisation_member(call.invoker, request.organisation, person, request.level)
    announce_identity_change(person)
    return Empty()


@behavior(
    "/dms/organisation/open",
    request=OrganisationOpenRequest,
    response=Empty,
    changes=True,
    audit=ConditionalPhrase(
        "Open", True, "let people ask to join {Name:team}", "close {Name:team} to requests"
    ),
)
def organisation_open(call: Call, request: OrganisationOpenRequest) -> Empty:
    """Let everybody on this site ask to join an organisation, or only its owners and admins add people."""
    join_requests.set_organisation_open(call.invoker, request.name, opens=request.open)
    return Empty()


@behavior(
    "/dms/organisation/join",
    request=OrganisationJoinRequest,
    response=Empty,
    changes=True,
    audit=ConditionalPhrase(
        "Withdraw", False, "withdraw the request to join {Name:team}", "ask to join {Name:team}"
    ),
)
def organisation_join(call: Call, request: OrganisationJoinRequest) -> Empty:
    """Ask the owners of an open organisation to let the caller join."""
    join_requests.request_to_join(call.invoker, request.name, withdraw=request.withdraw)
    return Empty()


@behavior(
    "/dms/team/new", request=TeamRequest, response=Empty, changes=True, audit="create the team {Name:team}"
)
def team_new(call: Call, request: TeamRequest) -> Empty:
    """Create a team in an organisation."""
    teams.create_team(call.invoker, request.name)
    return Empty()


@behavior(
    "/dms/team/remove", request=TeamRequest, response=Empty, changes=True, audit="remove the team {Name}"
)
def team_remove(call: Call, request: TeamRequest) -> Empty:
    """Remove a team. Its deployments then belong to their owners only."""
    teams.remove_team(call.invoker, request.name)
    return Empty()


@behavior(
    "/dms/team/member",
    request=TeamMemberRequest,
    response=Empty,
    changes=True,
    audit=ConditionalPhrase(
        "Role",
        "viewer",
        "make {User:person} [{Role}|viewer] in {Team:team}",
        "remove {User:person} from {Team:team}",
    ),
)
def team_member(call: Call, request: TeamMemberRequest) -> Empty:
    """Add a member of the organisation to a team with a role, change that role, or remove them from the team."""
    person = _resolve_person(
        call, teams.get_visible_team(call.invoker, request.team).organisation, request.user
    )
    teams.set_team_member(
        call.invoker, request.team, person, get_role(request.role) if request.role else None
    )
    announce_identity_change(person)
    return Empty()
