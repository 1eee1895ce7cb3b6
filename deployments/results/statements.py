"""The events about the results of a job, and about continuing with them."""

from datetime import datetime
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.local_time import format_local_time

NOT_IN_BACKUP: Final = "not in the backup from which this site was restored"


@statement("results_stored")
class ResultsStored(Statement):
    """An attempt has ended and left results. `left_out` has what its machine says about the missing parts."""

    service: str
    size_bytes: int
    left_out: tuple[str, ...] = ()

    def describe(self) -> str:
        return "; ".join(
            [f"{self.service} left results of {format_byte_size(self.size_bytes)}", *self.left_out]
        )


@statement("results_not_in_backup")
class ResultsNotInBackup(Statement):
    """The site was restored from a backup without the results that `stored` tells of."""

    stored: Statement

    def describe(self) -> str:
        return f"{self.stored}; they were {NOT_IN_BACKUP}"


@statement("logs_not_in_backup")
class LogsNotInBackup(Statement):
    """The site was restored from a backup without logs."""

    def describe(self) -> str:
        return f"the logs of ended services were {NOT_IN_BACKUP}"


@statement("results_discarded")
class ResultsDiscarded(Statement):
    """A job starts empty. `source` names its earlier results for `cp`, quoted for a shell."""

    service: str
    attempt: int
    source: str

    def describe(self) -> str:
        command = f"{DMS} deployments cp --attempt {self.attempt} {self.source} ."
        return f"{self.service} starts without its earlier results; {command} fetches them"


@statement("results_inherited", "{service} continues with the results of its last attempt")
class ResultsInherited(Statement):
    """A job gets its results from the site, as on another machine."""

    service: str


@statement(
    "results_not_matched",
    "{service} starts empty: its machine runs release 0.5, which cannot match changed `results`",
)
class ResultsNotMatched(Statement):
    """A job's `results` have changed, and its machine could put the old ones in the wrong place."""

    service: str


@statement(
    "results_copy_failed",
    "{service} runs on, but this site cannot keep a current copy of its results: {refusal}",
)
class ResultsCopyFailed(Statement):
    """The periodic copy of a running job's results was refused."""

    service: str
    refusal: str


@statement("checkpoint_failed", "{service} cannot continue on another machine: {refusal}")
class CheckpointFailed(Statement):
    """The results of a job cannot be passed on to another machine."""

    service: str
    refusal: str


@statement("continues_with_attempt", "it continues with the results of attempt {attempt}")
class ContinuesWithAttempt(Statement):
    """A job continues with the results of an attempt that has ended."""

    attempt: int


@statement("continues_with_copy")
class ContinuesWithCopy(Statement):
    """A job continues with the last periodic copy of its results."""

    taken_at: datetime
    chosen_at: datetime

    def describe(self) -> str:
        return f"it continues with the copy from {format_local_time(self.taken_at, self.chosen_at)}"


@statement("continues_as_before", "it continues with the results that this attempt began with")
class ContinuesAsBefore(Statement):
    """A job continues with the checkpoint that its last attempt was given."""


@statement("results_passed_over", "{service} left incomplete results in attempt {attempt}, so {continuation}")
class ResultsPassedOver(Statement):
    """A job continues with an earlier version than that of its last attempt."""

    service: str
    attempt: int
    continuation: Statement


@statement(
    "results_lost", "this site has no copy of its results from {machine}, so the work done there is lost"
)
class ResultsLost(Statement):
    """A job leaves a machine from which no results have come."""

    machine: str


@statement("result_entries_skipped")
class ResultEntriesSkipped(Statement):
    """Some entries of the results, such as links that lead outside, are not passed on."""

    left_out: tuple[str, ...]

    def describe(self) -> str:
        return f"the next attempt does not get all entries: {'; '.join(self.left_out)}"


@statement("results_await_space")
class ResultsAwaitSpace(Statement):
    """The disk of `receiver`, a machine of this site, has no space for the final results of a job."""

    service: str
    machine: str
    receiver: str

    def describe(self) -> str:
        return (
            f"the results of {self.service} wait on {self.machine}, because the disk of {self.receiver} is full; "
            f"they arrive when there is space, and {DMS} deployments cp fetches single files meanwhile"
        )


@statement(
    "results_await_upgrade", "the results of {service} wait on {machine}, whole, until its site is upgraded"
)
class ResultsAwaitUpgrade(Statement):
    """The site that has a job's results runs a release that cannot send them."""

    service: str
    machine: str
