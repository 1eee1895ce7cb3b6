"""The reasons why a call of a deploy hook waits, was ignored, or has ended as it has."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from capabilities.rules.statements import Statement, statement


class Irrelevance(StrEnum):
    """Why a request to a hook can bring nothing new."""

    PING = "ping"
    PACKAGE_DELETED = "package_deleted"
    OTHER_GITHUB_EVENT = "other_github_event"
    OTHER_GITLAB_EVENT = "other_gitlab_event"
    OTHER_REGISTRY_EVENT = "other_registry_event"
    NO_REF = "no_ref"
    REF_DELETED = "ref_deleted"
    UNSUCCESSFUL = "unsuccessful"


_IRRELEVANCE_SENTENCES: Final = {
    Irrelevance.PING: "the hook works; a ping changes nothing",
    Irrelevance.PACKAGE_DELETED: "the package is deleted",
    Irrelevance.OTHER_GITHUB_EVENT: "only pushes, workflow runs and packages count",
    Irrelevance.OTHER_GITLAB_EVENT: "only pushes and pipelines count",
    Irrelevance.OTHER_REGISTRY_EVENT: "only the push of a tag counts",
    Irrelevance.NO_REF: "its body names no branch or tag",
    Irrelevance.REF_DELETED: "the push has deleted it",
    Irrelevance.UNSUCCESSFUL: "it has not ended with success",
}


def format_commits(commit_ids: Iterable[str]) -> str:
    """Return commits by the beginnings of their ids."""
    return ", ".join(f"commit {commit_id[:12]}" for commit_id in commit_ids)


@statement("hook_event_irrelevant")
class HookEventIrrelevant(Statement):
    """By its own account, the request can bring nothing new."""

    cause: Irrelevance

    def describe(self) -> str:
        return _IRRELEVANCE_SENTENCES[self.cause]


@statement("hook_waits_for_workflow", "the hook waits for the workflow {workflow}")
class HookWaitsForWorkflow(Statement):
    """The hook names a workflow, and the request reports something else."""

    workflow: str


@statement("hook_ref_not_followed")
class HookRefNotFollowed(Statement):
    """The request concerns a branch or tag from which the deployment is not built."""

    followed_refs: tuple[str, ...]

    def describe(self) -> str:
        return f"the deployment follows only {', '.join(self.followed_refs)}"


@statement("hook_delivery_repeated", "it repeats an earlier delivery")
class HookDeliveryRepeated(Statement):
    """The sender has delivered the same event before."""


@statement("hook_call_redundant", "a call that waits brings its commit")
class HookCallRedundant(Statement):
    """The hook is over its rate limit, and an earlier call has yet to be applied."""


@statement("hook_waits_for_update", "an update is under way")
class HookWaitsForUpdate(Statement):
    """Calls are applied when the deployment's update has ended."""


@statement("hook_waits_for_start", "the deployment is stopped")
class HookWaitsForStart(Statement):
    """Calls are applied when somebody starts the deployment again."""


@statement(
    "hook_would_undo_rollback", "it would bring back what version {version} had, which was rolled back"
)
class HookWouldUndoRollback(Statement):
    """The call would make a version like one that was rolled back."""

    version: int


@statement("hook_tries_used_up", "no try has come to its end; the site's log may say why")
class HookTriesUsedUp(Statement):
    """Each try to apply the call was cut off."""


@statement("hook_call_applied")
class HookCallApplied(Statement):
    """The deployment has these commits now. With `restarts` it had ended, and starts again."""

    commit_ids: tuple[str, ...]
    restarts: bool

    def describe(self) -> str:
        parts = (format_commits(self.commit_ids), "it starts again" if self.restarts else "")
        return "; ".join(filter(None, parts))
