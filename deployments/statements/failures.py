"""Why a service or task has ended or failed."""

from capabilities.rules.statements import Statement, statement
from deployments.rules.failures import MACHINE_CAUSES, Cause, describe_cause


@statement("end_cause")
class EndCause(Statement):
    """Why an attempt has ended, such as `exit code 2`. Make it with `build_end_cause`."""

    cause: Cause | None  # None if it has none, or one that this release does not know
    detail: str = ""  # from the executor or the other site
    exit_code: int | None = None
    detail_names_cause: bool = False

    def describe(self) -> str:
        if self.cause is None or self.detail_names_cause:
            return self.detail
        label = describe_cause(self.cause)
        return f"{label}: {self.detail}" if self.detail else label


def build_end_cause(cause: str, detail: str = "", exit_code: int | None = None) -> EndCause:
    """Return the statement for the cause and the detail that an instance or a report has."""
    if cause not in Cause.__members__.values():
        return EndCause(None, describe_cause(cause, detail), exit_code)
    return EndCause(Cause(cause), detail, exit_code, detail.startswith(describe_cause(cause)))


@statement("service_failed")
class ServiceFailed(Statement):
    """A service or task has failed, or its machine has ended it. `machine` is set if the sentence names it."""

    service: str
    end: EndCause
    machine: str = ""

    def describe(self) -> str:
        subject = f"{self.service} on {self.machine}" if self.machine else self.service
        cause = self.end.cause
        if cause is Cause.EVICTED:
            return f"{subject} was {self.end}"
        if cause is Cause.STOPPED_THERE:
            return StoppedByLender(self.service, self.machine or "its machine", self.end.detail).describe()
        if cause in MACHINE_CAUSES:
            return f"{subject} ended: {self.end}"
        if cause is Cause.EXIT_CODE:
            return f"{subject} failed with {self.end}"
        if cause is Cause.GPU_UNUSABLE and self.end.detail:
            return f"{subject}: {self.end.detail}"
        if cause in (Cause.BUILD_FAILED, Cause.INSTALL_FAILED, Cause.START_FAILED, Cause.DEPENDENCY_FAILED):
            return f"{subject}: {self.end}"
        return f"{subject} failed: {self.end}" if cause or self.end.detail else f"{subject} failed"


@statement("stopped_by_lender")
class StoppedByLender(Statement):
    """The site of a borrowed machine has ended a service or task. `detail` is that site's reason, if it gave one."""

    service: str
    machine: str
    detail: str = ""

    def describe(self) -> str:
        stop = f"{self.service} was stopped by the lender of {self.machine}"
        return f"{stop}: {self.detail}" if self.detail else stop


@statement("ended_with_agreement", "{detail}, so {service} can no longer run on {machine}")
class EndedWithAgreement(Statement):
    """A service or task has lost its borrowed machine with the agreement. `detail` says which site has ended that."""

    service: str
    machine: str
    detail: str
