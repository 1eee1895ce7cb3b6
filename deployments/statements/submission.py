"""The events of a new deployment or version: its defaults, its warnings, and what it replaces."""

from capabilities.rules.statements import Statement, statement
from deployments.rules.consent import OWN_ONLY_MESSAGE, Machines
from node.pages.rules.formats import format_time_span


@statement("submitted", "submitted by {owner}")
class Submitted(Statement):
    """A deployment has been stored."""

    owner: str


@statement("secrets_generated")
class SecretsGenerated(Statement):
    """The site has chosen the values of secrets that did not exist."""

    names: tuple[str, ...]

    def describe(self) -> str:
        return f"new secrets: {', '.join(self.names)}"


@statement("runtime_quota_applied")
class RuntimeQuotaApplied(Statement):
    """A deployment without a `max_runtime` gets its owner's quota as one."""

    limit_s: float

    def describe(self) -> str:
        return f"max_runtime: {format_time_span(self.limit_s)}, the quota of running time"


@statement("sleep_default_applied")
class SleepDefaultApplied(Statement):
    """The site has chosen `sleep_after`: its default, or its maximum in place of a longer time."""

    after_s: float
    is_maximum: bool

    def describe(self) -> str:
        which = "longest idle time" if self.is_maximum else "default"
        return f"sleep_after: {format_time_span(self.after_s)}, this site's {which} for work with GPUs"


@statement("public_port_does_not_wake", "a public port does not wake it: use its web address, ssh or forward")
class PublicPortDoesNotWake(Statement):
    """A deployment that may sleep has a public port."""


@statement("file_warning")
class FileWarning(Statement):
    """A check has warned of something in the file. `path` is its key, if it is about one."""

    message: str
    path: str = ""

    def describe(self) -> str:
        return self.message


@statement("key_without_effect", "{path}: {message}")
class KeyWithoutEffect(Statement):
    """A key of the file is accepted, but does not take effect as written."""

    path: str
    message: str


@statement("allowed_machines_changed")
class AllowedMachinesChanged(Statement):
    """Somebody has chosen whose machines a deployment may use."""

    machines: Machines
    owner: str
    actor: str

    def describe(self) -> str:
        descriptions = {
            Machines.OWN: OWN_ONLY_MESSAGE,
            Machines.ACCEPTED: f"it may also use the sites that {self.owner} has accepted",
            Machines.ANY: "it may use the machines of any site",
        }
        return f"from now on {descriptions[self.machines]}, says {self.actor}"


@statement("replaces_deployment")
class ReplacesDeployment(Statement):
    """A new deployment is to take the place of an older one."""

    predecessor: str
    predecessor_id: str

    def describe(self) -> str:
        return f"replaces {self.predecessor} ({self.predecessor_id[:8]})"


@statement("successor_submitted")
class SuccessorSubmitted(Statement):
    """A new deployment is to take the place of this one."""

    successor_id: str

    def describe(self) -> str:
        return f"{self.successor_id[:8]} is to replace it"


@statement("successor_ended")
class SuccessorEnded(Statement):
    """The deployment that was to take the place of this one has ended first."""

    successor_id: str

    def describe(self) -> str:
        return f"{self.successor_id[:8]} has ended without replacing it"
