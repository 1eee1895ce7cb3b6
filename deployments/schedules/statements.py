"""The reasons why a run of a schedule waits, or has no deployment."""

from capabilities.rules.statements import Statement, statement


@statement("run_waits_for_turn", "it waits for its turn")
class RunWaitsForTurn(Statement):
    """The run starts after those before it."""


@statement("previous_run_unfinished", "the run before it had not ended")
class PreviousRunUnfinished(Statement):
    """The schedule skips a run while the one before it goes on."""


@statement("too_many_runs_waiting", "{limit} runs were waiting already")
class TooManyRunsWaiting(Statement):
    """The schedule's own queue was full."""

    limit: int


@statement("runs_missed")
class RunsMissed(Statement):
    """Due times have passed unnoticed. Of very many, only the first are counted."""

    later_count: int
    is_count_cut: bool

    def describe(self) -> str:
        count = f"at least {self.later_count}" if self.is_count_cut else str(self.later_count)
        times = f"this time and {count} more" if self.later_count else "this time"
        return f"the site was down, or its clock jumped, at {times}"


@statement("run_superseded", "a later run has replaced it")
class RunSuperseded(Statement):
    """A later run came before this one had started, and the schedule replaces runs."""


@statement("run_skipped_by_pause", "the schedule was paused")
class RunSkippedByPause(Statement):
    """The run still waited when its schedule was paused."""


@statement("name_taken_by_newer_deployment", "a newer deployment has taken its name")
class NameTakenByNewerDeployment(Statement):
    """A service with running hours does not start again, because it has a successor."""
