"""The reasons why the copy or the restore of a volume waits, or has ended early."""

from capabilities.rules.statements import Statement, statement


@statement("transfer_stalled", "it has made no progress for too long: {cause}")
class TransferStalled(Statement):
    """The transfer has waited for too long, and is given up."""

    cause: Statement


@statement("transfer_waits_for_writers")
class TransferWaitsForWriters(Statement):
    """The copy is up to date, but deployments may still change its source."""

    volume: str
    deployments: tuple[str, ...]

    def describe(self) -> str:
        return f"it finishes when nothing writes to {self.volume}: stop {', '.join(self.deployments)}"


@statement("transfer_source_still_written", "something else still writes to the source")
class TransferSourceStillWritten(Statement):
    """The source has changed during the last passes."""


@statement("transfer_deployment_deleted", "its deployment is deleted")
class TransferDeploymentDeleted(Statement):
    """The deployment whose volume was to move no longer exists."""


@statement("restore_cancelled", "it was cancelled")
class RestoreCancelled(Statement):
    """A person has cancelled a restore that a recovery needed."""


@statement("restore_no_longer_needed", "its recovery has ended")
class RestoreNoLongerNeeded(Statement):
    """The recovery that started the restore has ended."""
