"""The reasons why a run of a schedule waits, or has no deployment."""

from capabilities.rules.statements import Statement, statement


@statement("run_waits_for_turn")
class RunWaitsForTurn(Statement):
    """The run starts after those before it."""

    def describe(self) -> str:
        return "it waits for its turn"


@statement("previous_run_unfinished")
class PreviousRunUnfinished(Statement):
    """The schedule skips a run while the one before it goes on."""

    def describe(self) -> str:
        return "the run before it had not ended"


@statement("too_many_runs_waiting")
class TooManyRunsWaiting(Statement):
    """The schedule's own queue was full."""

    limit: int

    def describe(self) -> str:
        return f"{self.limit} runs were waiting already"


@statement("runs_missed")
class RunsMissed(Statement):
    """Due times have passed unnoticed. Of very many, only the first are counted."""

    later_count: int
    is_count_cut: bool

    def describe(self) -> str:
        count = f"at least {self.later_count}" if self.is_count_cut else str(self.later_count)
        times = f"this time and {count} more" if self.later_count else "this time"
        return f"the site was down, or its clock jumped, at {times}"


@statement("run_superseded")
class RunSuperseded(Statement):
    """A later run came before this one had started, and the schedule replaces runs."""

    def describe(self) -> str:
        return "a later run has replaced it"


@statement("run_skipped_by_pause")
class RunSkippedByPause(Statement):
    """The run still waited when its schedule was paused."""

    def describe(self) -> str:
        return "the schedule was paused"


@statement("name_taken_by_newer_deployment")
class NameTakenByNewerDeployment(Statement):
    """A service with running hours does not start again, because it has a successor."""

    def describe(self) -> str:
        return "a newer deployment has taken its name"
