"""The reasons of arrays and their tasks."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement


@statement("array_storing_tasks", "its tasks are being stored")
class ArrayStoringTasks(Statement):
    """The array does not have all its tasks yet."""


@statement("array_cancelled", "cancelled by {person}")
class ArrayCancelled(Statement):
    """A person has cancelled the array."""

    person: str


@statement("array_stalled")
class ArrayStalled(Statement):
    """The waiting tasks were given up, because none could start for too long."""

    since: datetime
    cause: Statement | None

    def describe(self) -> str:
        stalled = f"no task could start since {self.since:%Y-%m-%d %H:%M} UTC"
        return f"{stalled}: {self.cause}" if self.cause else stalled


@statement("task_machine_lost", "its machine {machine} was lost")
class TaskMachineLost(Statement):
    """The machine of a task's try has not answered for too long."""

    machine: str
