"""The events about who may use a deployment: sharing, public ports, sessions and hooks."""

from datetime import datetime
from enum import StrEnum
from typing import Final

from capabilities.rules.statements import Statement, statement
from deployments.addresses.rules import describe_publication
from deployments.browse.rules import describe_file_action
from deployments.rules.sharing import Level


class PortAccess(StrEnum):
    """The people who may open a port in a browser."""

    LOGIN = "login"
    LINK = "link"
    EVERYBODY = "everybody"


_ACCESS_LABELS: Final = {
    PortAccess.LOGIN: "people who may use the deployment",
    PortAccess.LINK: "anybody with the link",
    PortAccess.EVERYBODY: "everybody",
}


@statement("shared_with_person")
class SharedWithPerson(Statement):
    """A person has got rights in a deployment. Without a `level`, they have lost them."""

    person: str
    level: Level | None
    actor: str

    def describe(self) -> str:
        if self.level is None:
            return f"no longer shared with {self.person}, by {self.actor}"
        return f"shared with {self.person}, who may {self.level} it, by {self.actor}"


@statement("shared_with_team")
class SharedWithTeam(Statement):
    """A deployment is shared with another team, or with none."""

    team: str | None
    actor: str

    def describe(self) -> str:
        if self.team is None:
            return f"no longer shared with a team, by {self.actor}"
        return f"shared with the team {self.team}, by {self.actor}"


@statement("port_access_changed")
class PortAccessChanged(Statement):
    """Somebody has chosen who may open a port."""

    service: str
    port: int
    access: PortAccess
    actor: str

    def describe(self) -> str:
        return f"{self.actor} lets {_ACCESS_LABELS[self.access]} open port {self.port} of {self.service}"


@statement("service_tokens_inherited", "the service tokens of the former version now open this one")
class ServiceTokensInherited(Statement):
    """A deployment has got the service tokens of the one that it replaces."""


@statement("publication_inherited")
class PublicationInherited(Statement):
    """A port is public, because it was so in the deployment that this one replaces."""

    service: str
    port: int
    link_ends_at: datetime | None
    on_demand: bool

    def describe(self) -> str:
        publication = describe_publication(
            self.service, self.port, self.link_ends_at, on_demand=self.on_demand
        )
        return f"public, as the former version was: {publication}"


@statement(
    "publication_stays_with_other", "port {port} of {service} is not public; that of {other_deployment} is"
)
class PublicationStaysWithOther(Statement):
    """A port is private, while another deployment of the same name keeps its publication."""

    service: str
    port: int
    other_deployment: str


@statement(
    "domain_not_inherited", "{domain} led to an ended deployment of this name, and does not lead to this one"
)
class DomainNotInherited(Statement):
    """A domain has ended, because a new deployment has taken the name of the one to which it led."""

    domain: str


@statement(
    "publication_not_allowed",
    "port {port} of {service} is not public: {publisher} published the former version, and may not publish "
    "this one",
)
class PublicationNotAllowed(Statement):
    """A port is private, because the person who published its predecessor has no right to publish this one."""

    service: str
    port: int
    publisher: str


@statement("publication_ended", "port {port} of {service} is no longer public: the service is gone")
class PublicationEnded(Statement):
    """A new version lacks a service that was public."""

    service: str
    port: int


@statement("command_executed", "exec by {actor} in {service}: {command}")
class CommandExecuted(Statement):
    """Somebody runs a program in a service. Its arguments are left out, because watchers read the timeline."""

    service: str
    command: str
    actor: str


@statement("input_attached", "input by {actor} for {service}")
class InputAttached(Statement):
    """Somebody writes to the standard input of a service."""

    service: str
    actor: str


@statement("files_changed")
class FilesChanged(Statement):
    """Somebody changes files in a service. `action` is one of `deployments.browse.rules.CHANGING`."""

    service: str
    action: str
    path: str
    actor: str

    def describe(self) -> str:
        return f"files by {self.actor} in {self.service}: {describe_file_action(self.action, self.path)}"


@statement(
    "ssh_login_revoked",
    "an ssh login of {person} was revoked: anything it had left running in {service} was killed",
)
class SshLoginRevoked(Statement):
    """A person has lost the right to use a service in which they had logged in."""

    service: str
    person: str


@statement("hook_created")
class HookCreated(Statement):
    """A deployment has got a hook, or its hook a new secret."""

    actor: str
    is_renewal: bool

    def describe(self) -> str:
        return f"{self.actor} renewed the hook" if self.is_renewal else f"{self.actor} created a hook"


@statement("hook_removed", "{actor} removed the hook")
class HookRemoved(Statement):
    """A deployment no longer has a hook."""

    actor: str


@statement("hook_inherited", "the hook of the former version now applies this one")
class HookInherited(Statement):
    """A deployment has got the hook of the one that it replaces."""
