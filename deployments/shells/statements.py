"""The events about a shell in a failed or stopped job."""

from capabilities.rules.statements import Statement, statement


@statement("shell_opened")
class ShellOpened(Statement):
    """The owner has opened a shell in an ended job. `shell_id` is the deployment in which the shell runs."""

    service: str
    shell_id: str
    actor: str

    def describe(self) -> str:
        return f"{self.actor} opened a shell with the files of {self.service}, as {self.shell_id[:8]}"


@statement("shell_results_adopted")
class ShellResultsAdopted(Statement):
    """A job's next attempt starts with the results of its shell."""

    service: str
    shell_id: str

    def describe(self) -> str:
        return f"{self.service} will continue with its results as the shell {self.shell_id[:8]} left them"


@statement("shell_unused", "the shell ends, because nobody uses it")
class ShellUnused(Statement):
    """A shell is stopped because nobody uses it."""


@statement("shell_closed_for_start", "the shell ends, because its job starts again")
class ShellClosedForStart(Statement):
    """A shell is stopped because its job is to start."""
