"""The plan of one step: its actions, each with its reason, and the status that follows."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import ClassVar

from deployments.engine.facts import DeploymentFacts
from deployments.engine.subjects import Instance, MachineFacts
from deployments.rules.failures import Cause
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import Interruption, UpdateState
from deployments.storage.recovery.rules import Recovery


@dataclass(frozen=True, slots=True)
class Action:
    """Something that the engine does, and why."""

    verb: ClassVar[str]
    reason: str

    def __str__(self) -> str:
        return f"{self.verb}{' ' if self.subject else ''}{self.subject}: {self.reason}"

    @property
    def subject(self) -> str:
        """The names of what the action concerns."""
        return ""


@dataclass(frozen=True, slots=True)
class InstanceAction(Action):
    """An action on instances. A changed wish reaches another site with the next generation of its part."""

    instances: tuple[Instance, ...]

    @property
    def subject(self) -> str:
        """The names of the instances."""
        return format_instance_names(self.instances)

    @property
    def keys(self) -> frozenset[str]:
        """The keys of the instances."""
        return frozenset(instance.key for instance in self.instances)


class Prepare(InstanceAction):
    """Get everything that can fail before they run: image or build, files, secrets."""

    verb = "prepare"


class RunBeside(InstanceAction):
    """Let them run beside the instances before them, which go on serving."""

    verb = "try"


class SwitchOver(InstanceAction):
    """Let them run, and take the place of the instances before them."""

    verb = "switch over to"


class ActivateStandby(InstanceAction):
    """Let spare instances be the new ones of their allocations."""

    verb = "call up the standby of"


class Start(InstanceAction):
    """Ask for their first attempt on a node of this site."""

    verb = "start"


class Resume(InstanceAction):
    """Give ended instances room and another attempt, where they were."""

    verb = "start again"


@dataclass(frozen=True, slots=True)
class EndAction(InstanceAction):
    """An action that stops instances. With an `interruption`, their owner still wants them."""

    interruption: Interruption | None = None


class Stop(EndAction):
    """Stop them. Somebody may start them again."""

    verb = "stop"


class Evict(Stop):
    """Stop them until their machine takes them again."""

    verb = "evict"


class Retire(EndAction):
    """Stop them for good. An allocation without another instance is then missing, and is placed."""

    verb = "retire"


class Drop(Retire):
    """Retire them, and take their allocations off the deployment."""

    verb = "remove"


class Discard(InstanceAction):
    """Forget instances that only held room."""

    verb = "give up the room of"


class LiftLease(InstanceAction):
    """Let them run on even if their site hears nothing of this one."""

    verb = "lift the lease of"


@dataclass(frozen=True, slots=True)
class WriteOff(InstanceAction):
    """Count them as ended, although their node has not said so."""

    verb = "write off"
    cause: Cause


@dataclass(frozen=True, slots=True)
class SiteAction(Action):
    """An action on the part that another site has."""

    site: str
    name: str

    @property
    def subject(self) -> str:
        """The name of the site."""
        return self.name


class MarkLost(SiteAction):
    """Count the site as lost: its leases are certainly over."""

    verb = "count as lost"


class ReleasePart(SiteAction):
    """Tell the site that nothing is wanted of it any more."""

    verb = "release"


@dataclass(frozen=True, slots=True)
class PlacementAction(Action):
    """An action on allocations that need an instance. `machines` has the machine of some of their ensemble nodes."""

    names: tuple[str, ...]
    machines: Mapping[str, MachineFacts]
    standby: str = ""  # the ensemble node whose standby the instances are

    @property
    def subject(self) -> str:
        """The names of the allocations."""
        return ", ".join(self.names)


class RequestBids(PlacementAction):
    """Begin a bidding round, or decide the open one. An ensemble node with a machine stays there."""

    verb = "ask for bids for"


class Commit(PlacementAction):
    """Create instances on the machines that have won, which hold their room."""

    verb = "commit"


@dataclass(frozen=True, slots=True)
class Enqueue(Action):
    """Wait in the queue; for `most_s` at most if the owner did not ask to wait."""

    verb = "wait in the queue"
    lines: tuple[ReasonLine, ...]
    most_s: float | None = None


@dataclass(frozen=True, slots=True)
class Explain(Action):
    """Tell the owner why something has no place."""

    verb = "tell the owner"
    lines: tuple[ReasonLine, ...] = ()


class AllowQueueing(Action):
    """Let an evicted launch wait in the queue, and give it its time again."""

    verb = "wait for capacity"


class Suspend(Action):
    """Stop the whole deployment without a failure. A use, or its orchestrator, starts it again."""

    verb = "suspend"


class StopPredecessors(Action):
    """Stop the deployments that this one replaces."""

    verb = "stop the former version"


@dataclass(frozen=True, slots=True)
class UpdateAction(Action):
    """Give the update another state. `failed` is the instance that did not get ready."""

    state: UpdateState
    lines: tuple[ReasonLine, ...] = ()
    failed: Instance | None = None


class PauseUpdate(UpdateAction):
    """Replace nothing more until somebody decides."""

    verb = "pause"


class RollBack(UpdateAction):
    """Want the version before the update again."""

    verb = "go back"


class FinishUpdate(UpdateAction):
    """End the update."""

    verb = "end the update"


@dataclass(frozen=True, slots=True)
class StartMove(Action):
    """Begin an update that takes ensemble nodes away from these machines."""

    verb = "move"
    origins: Mapping[str, MachineFacts]

    @property
    def subject(self) -> str:
        """The names of the ensemble nodes."""
        return ", ".join(self.origins)


class CopyVolumes(Action):
    """Begin to copy the volumes of a move, while they are in use."""

    verb = "copy the volumes"


class FinishVolumeCopy(Action):
    """Copy what has changed in the volumes of a move, and check the copies."""

    verb = "copy the rest of the volumes"


@dataclass(frozen=True, slots=True)
class RecoveryAction(Action):
    """An action on the volumes that an ensemble node has on a lost machine."""

    recovery: Recovery

    @property
    def subject(self) -> str:
        """The name of the ensemble node."""
        return self.recovery.node


class RestoreVolumes(RecoveryAction):
    """Begin to restore their newest backups where the new instances stand by."""

    verb = "restore the volumes of"


class AdoptVolumes(RecoveryAction):
    """Let the restored volumes take their place, and keep them under other names. There is no way back from here."""

    verb = "take the restored volumes for"


class AbandonRestores(RecoveryAction):
    """Delete what has been restored of them."""

    verb = "give up the restores of"


class WidenPlacement(Action):
    """Let the ensemble nodes that an update replaces as a whole have other machines."""

    verb = "ask other machines"


@dataclass(frozen=True, slots=True)
class Fail(Action):
    """Stop everything, and end as Failed. `given_back`: the orchestrator of this job shall place it again."""

    verb = "fail"
    lines: tuple[ReasonLine, ...] = ()
    given_back: bool = False
    sleeps_on: bool = False  # the next use tries again


@dataclass(frozen=True, slots=True)
class StepPlan:
    """The actions of one step, in their order.

    `expected` are the facts once the plan is applied, with the status and its reason. `news` is the sentence for the
    timeline if the status changes.
    """

    facts: DeploymentFacts
    actions: tuple[Action, ...]
    expected: DeploymentFacts
    news: str = ""

    @property
    def empty(self) -> bool:
        """Whether there is nothing to do or to say."""
        return not self.actions and self.expected is self.facts

    @property
    def placement_action(self) -> PlacementAction | None:
        """Its action that asks for bids or commits them."""
        return next(
            (action for action in reversed(self.actions) if isinstance(action, PlacementAction)), None
        )


def format_instance_names(instances: Iterable[Instance]) -> str:
    """Return the names of instances as a list in a sentence."""
    return ", ".join(map(str, instances))
