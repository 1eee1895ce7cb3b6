"""The reasons of arrays and their tasks."""

from datetime import datetime

from capabilities.rules.statements import Statement, statement


@statement("array_storing_tasks")
class ArrayStoringTasks(Statement):
    """The array does not have all its tasks yet."""

    def describe(self) -> str:
        return "its tasks are being stored"


@statement("array_cancelled")
class ArrayCancelled(Statement):
    """A person has cancelled the array."""

    person: str

    def describe(self) -> str:
        return f"cancelled by {self.person}"


@statement("array_stalled")
class ArrayStalled(Statement):
    """The waiting tasks were given up, because none could start for too long."""

    since: datetime
    cause: Statement | None

    def describe(self) -> str:
        stalled = f"no task could start since {self.since:%Y-%m-%d %H:%M} UTC"
        return f"{stalled}: {self.cause}" if self.cause else stalled


@statement("task_machine_lost")
class TaskMachineLost(Statement):
    """The machine of a task's try has not answered for too long."""

    machine: str

    def describe(self) -> str:
        return f"its machine {self.machine} was lost"
