"""The exceptions of the Python API. Each is a `Refusal`, with a stable `code`."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from capabilities.rules.product import CLIENT_ONLY, DMS
from capabilities.rules.refusal import Refusal

if TYPE_CHECKING:
    from dmsweb.client.job import Job
    from dmsweb.client.job_array import JobArray

NO_SITE_HINT = f"run {DMS} machines join LINK with a friend's link, or {DMS} login URL"


class SiteRefusal(Refusal):
    """A refusal that came from the site; `document` is the problem document that it sent."""

    # The site has never responded to this client, so the refusal interrupts no work that is worth a wait.
    precedes_contact = False

    def __init__(self, document: Mapping[str, Any], status: int) -> None:
        default_code = "timed_out" if status == HTTPStatus.REQUEST_TIMEOUT else "refused"
        code = str(document.get("type", "")).rpartition(":")[2] or default_code
        messages = (document.get(name) for name in ("detail", "title", "error"))
        detail = str(next(filter(None, messages), f"the site answered {status}"))
        super().__init__(code, detail, status=status, hint=str(document.get("hint", "")))
        self.document = dict(document)

    def to_problem(self) -> dict[str, Any]:
        """Return the site's document, with the standard members that it lacks."""
        return super().to_problem() | self.document


class InvalidArgument(Refusal, ValueError):
    """An argument is wrong. The command line reports this as a usage error."""

    def __init__(self, detail: str) -> None:
        super().__init__("usage", detail)


class JobFailed(Refusal):
    """The awaited `job` has failed (`job_failed`), or somebody has stopped it (`job_stopped`)."""

    def __init__(self, job: Job | JobArray, reason: str, *, stopped: bool = False, hint: str = "") -> None:
        summary = f"{job.name} ({job.id[:8]}) {'was stopped' if stopped else 'has failed'}"
        detail = f"{summary}: {reason}" if reason else summary
        super().__init__("job_stopped" if stopped else "job_failed", detail, status=409, hint=hint)
        self.job = job


class WaitTimeout(Refusal):
    """The time for waiting is over. The `job` goes on."""

    def __init__(self, job: Job | JobArray) -> None:
        super().__init__(
            "wait_timeout", f"{job.name} ({job.id[:8]}) is still {job.state.lower()}", status=408
        )
        self.job = job


@contextmanager
def add_hints_to_refusals() -> Iterator[None]:
    """Let a traceback show the failed checks and the hint of a refusal, which its text lacks."""
    try:
        yield
    except Refusal as refusal:
        for reason in refusal.to_problem().get("errors", ()):
            message = reason.get("message", "")
            if message not in refusal.detail or reason.get("hint"):
                where = reason.get("subject") or reason.get("path")
                refusal.add_note("- " + ": ".join(filter(None, (where, message, reason.get("hint")))))
        if refusal.hint:
            refusal.add_note(f"hint: {refusal.hint}")
        raise


def suggest_site_check() -> str:
    """Return the hint for a site that does not respond. The client package has no `site status`."""
    return (
        f"{DMS} doctor checks the connection" if CLIENT_ONLY else f"{DMS} site status shows the site's state"
    )
