"""The reasons why the copy or the restore of a volume waits, or has ended early."""

from capabilities.rules.statements import Statement, statement


@statement("transfer_stalled")
class TransferStalled(Statement):
    """The transfer has waited for too long, and is given up."""

    cause: Statement

    def describe(self) -> str:
        return f"it has made no progress for too long: {self.cause}"


@statement("transfer_waits_for_writers")
class TransferWaitsForWriters(Statement):
    """The copy is up to date, but deployments may still change its source."""

    volume: str
    deployments: tuple[str, ...]

    def describe(self) -> str:
        return f"it finishes when nothing writes to {self.volume}: stop {', '.join(self.deployments)}"


@statement("transfer_source_still_written")
class TransferSourceStillWritten(Statement):
    """The source has changed during the last passes."""

    def describe(self) -> str:
        return "something else still writes to the source"


@statement("transfer_deployment_deleted")
class TransferDeploymentDeleted(Statement):
    """The deployment whose volume was to move no longer exists."""

    def describe(self) -> str:
        return "its deployment is deleted"


@statement("restore_cancelled")
class RestoreCancelled(Statement):
    """A person has cancelled a restore that a recovery needed."""

    def describe(self) -> str:
        return "it was cancelled"


@statement("restore_no_longer_needed")
class RestoreNoLongerNeeded(Statement):
    """The recovery that started the restore has ended."""

    def describe(self) -> str:
        return "its recovery has ended"
