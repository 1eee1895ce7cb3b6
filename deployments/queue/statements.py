"""Waiting in the queue."""

from collections.abc import Iterable

from capabilities.rules.statements import Statement, statement
from deployments.rules.reasons import ReasonLine
from deployments.statements.placement import FailedCheck, build_failed_check
from node.pages.rules.formats import format_time_span


@statement("shortage")
class Shortage(Statement):
    """A resource of which too little is free. `holders` is what the machine says about who has it."""

    needed: str
    available: str
    holders: str = ""

    def describe(self) -> str:
        return f"{self.needed} wanted, {self.available} free" + (f"; {self.holders}" if self.holders else "")


@statement("queued")
class Queued(Statement):
    """A deployment waits in the queue. Make it with `build_queue_reason`."""

    needs: tuple[Statement, ...]

    def describe(self) -> str:
        return f"waiting: {self.describe_needs()}"

    def describe_needs(self) -> str:
        """Return what the deployment needs, and how much of it is free."""
        return "; ".join(map(str, self.needs))


def build_queue_reason(lines: Iterable[ReasonLine]) -> Queued:
    """Return the reason of a deployment that waits because of these failed checks."""
    return Queued(tuple(dict.fromkeys(map(_build_need, lines))))


def _build_need(line: ReasonLine) -> Statement:
    check, message = line.get("check", ""), line.get("message", "")
    needed, available = line.get("needed", ""), line.get("available", "")
    if check in {"ports", "executor"}:
        return FailedCheck(check, message)
    if needed and available and check != "draining":
        return Shortage(needed, available, line.get("shortage_cause", ""))
    return build_failed_check(line)


@statement("left_queue")
class LeftQueue(Statement):
    """A deployment no longer waits in the queue."""

    waited_s: float

    def describe(self) -> str:
        return f"left the queue after {format_time_span(self.waited_s)}"


@statement("queue_timed_out", "not placed within its time in the queue: {failure}")
class QueueTimedOut(Statement):
    """A deployment has waited for as long as it may."""

    failure: Statement


@statement("right_to_deploy_lost", "{person} lost the right to deploy while it waited")
class RightToDeployLost(Statement):
    """The owner of a queued deployment may no longer deploy."""

    person: str
