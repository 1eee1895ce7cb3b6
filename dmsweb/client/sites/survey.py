"""Asks all joined sites at once, and waits only for the responses that matter."""

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from capabilities.rules.refusal import Refusal
from dmsweb.client.retry import is_transient
from dmsweb.client.time_limit import limit_requests

if TYPE_CHECKING:
    from dmsweb.client.session import SiteSession

# A site that accepts a request and then hangs must not hold up the others for a minute.
REQUEST_MAX_S: Final = 15.0
# A site that is on responds within this time. One that is off takes five seconds to fail.
GRACE_S: Final = 1.0


class Survey[Result]:
    """One question to every site of a session. `results` and `refusals` have what has arrived, by the site's name."""

    def __init__(self, session: SiteSession, ask: Callable[[SiteSession], Result]) -> None:
        self.sites = {site.name: site for site in session.sites}
        self.results: dict[str, Result] = {}
        self.refusals = dict(session.offline_sites)
        self._offline_sites = session.offline_sites
        self._arrivals = SimpleQueue[tuple[str, Result | Exception]]()
        self._started_at = time.monotonic()
        for name in self.pending:
            arguments = (self._ask_site, name, session.copy_for_site(self.sites[name]), ask)
            threading.Thread(target=copy_context().run, args=arguments, name="survey", daemon=True).start()

    @property
    def pending(self) -> list[str]:
        """The sites that have neither responded nor failed."""
        return [name for name in self.sites if name not in self.results and name not in self.refusals]

    def wait(self, until: Callable[[], bool] = lambda: False) -> None:
        """Receive responses until they decide the question, or all have arrived."""
        while self.pending and not until():
            self._receive(None)

    def wait_briefly(self) -> None:
        """Also receive the responses of the sites that are on, which may contradict the others."""
        with suppress(Empty):
            while self.pending:
                self._receive(max(self._started_at + GRACE_S - time.monotonic(), 0))

    def describe_refusals(self) -> list[str]:
        """Return a sentence for each site that has given no result."""
        return [describe_refusal(name, self.refusals[name]) for name in sorted(self.refusals)]

    def build_refusal(self) -> Refusal:
        """Return the refusal for a question to which no site has given a result."""
        first = self.refusals[min(self.refusals)]
        return Refusal(first.code, "; ".join(self.describe_refusals()), status=first.status, hint=first.hint)

    def _ask_site(self, name: str, session: SiteSession, ask: Callable[[SiteSession], Result]) -> None:
        try:
            with limit_requests(math.inf, REQUEST_MAX_S):
                self._arrivals.put((name, ask(session)))
        except KeyError, TypeError:
            self._arrivals.put((name, Refusal("not_a_site", "its response cannot be read", status=502)))
        except Exception as error:  # noqa: BLE001 - the caller's thread raises it
            self._arrivals.put((name, error))

    def _receive(self, timeout_s: float | None) -> None:
        name, outcome = self._arrivals.get(timeout=timeout_s)
        if isinstance(outcome, Refusal):
            self.refusals[name] = outcome
            if is_transient(outcome, while_waiting=True):
                self._offline_sites[name] = outcome
        elif isinstance(outcome, Exception):
            raise outcome
        else:
            self.results[name] = outcome


def describe_refusal(site: str, refusal: Refusal) -> str:
    """Return why a site has given no result, with the site's name."""
    return refusal.detail if refusal.detail.startswith(f"{site} ") else f"{site}: {refusal.detail}"


def collect_results[Result](session: SiteSession, ask: Callable[[SiteSession], Result]) -> dict[str, Result]:
    """Return the result of each site that responds, and report the others. Raise Refusal if none does."""
    survey = Survey(session, ask)
    survey.wait()
    if not survey.results:
        raise survey.build_refusal()
    for sentence in survey.describe_refusals():
        session.output.warn(sentence, "what that site has is left out")
    return dict(sorted(survey.results.items()))
