"""The session that the command line and the Python API share: required and optional requests, and progress."""

import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from copy import copy
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, Protocol, Self, cast
from urllib.parse import quote

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.logs.rules.frames import Frame
from dmsweb.client import answers
from dmsweb.client.saved_login import SavedLogin, list_joined_sites, list_logins
lazy from dmsweb.client.sites.lookup import select_site_for_request, select_site_of_work
lazy from dmsweb.client.sites.survey import collect_results

if TYPE_CHECKING:
    from dmsweb.client.transport import Transport
    from dmsweb.home import Home


NAMED_MAX: Final = 6
# With several joined sites, the items of a list have the name of theirs in this field.
SITE_FIELD: Final = "joined_site"


class ByteCounter(Protocol):
    """Counts the bytes of one transfer, also from several threads."""

    done: int

    def add(self, size: int) -> None:
        """Count bytes that have arrived."""


class Reporter(Protocol):
    """Receives what a person may want to know while work goes on."""

    def log(self, text: str) -> None:
        """Report a step or a warning."""

    def warn(self, message: str, hint: str) -> None:
        """Report what must not go unnoticed, such as a secret in an upload."""

    def report_problem(self, text: str) -> None:
        """Report a failure after which the rest of the work goes on."""

    def track_transfer(self, label: str, total: int = 0) -> AbstractContextManager[ByteCounter]:
        """Return the counter of a transfer. `total` is 0 if its size is unknown."""


class SiteSession(ABC):
    """A site, and the `output` to which work on it reports.

    On a computer that has joined several, `sites` has all of them until one is selected. The first request that names
    a deployment, an array or a schedule does that, and any other request is refused. See `dmsweb.client.sites`.
    """

    output: Reporter
    home: Home
    url: str
    token: str
    sites: Sequence[SavedLogin] = ()
    # The sites that have failed to respond, by name. One command waits for each only once.
    offline_sites: dict[str, Refusal]
    # The command changes nothing, so a name may mean the work of one site while another is off.
    reads_only = False
    outage_timeout_s = math.inf
    # A person reads the `output`, so what it has said need not be repeated.
    has_reader = False

    @property
    @abstractmethod
    def client(self) -> Transport:
        """The connection to the site."""

    @abstractmethod
    def _invoke(self, path: str, payload: Mapping[str, object], timeout_s: float | None) -> object:
        """Invoke a behavior, and handle its warnings about affected work."""

    @property
    def has_several_sites(self) -> bool:
        """Whether a site is still to be selected."""
        return len(self.sites) > 1

    def apply_saved_logins(self) -> None:
        """Use the saved login of `url`, or without one the default sites."""
        self.sites = list_logins(self.home, self.url)
        if self.has_several_sites:
            # An empty address would mean this machine's site. A given token cannot be meant for all of them.
            self.url, self.token = ", ".join(site.url for site in self.sites), ""
        elif self.sites:
            site = self.sites[0]
            if site.name and self._has_token_of_other_site():
                self.token = ""
            self.url, self.token = site.url, self.token or site.token

    def _has_token_of_other_site(self) -> bool:
        """DMS_TOKEN belongs to DMS_URL, or else to the person's own site. A lender must not get it."""
        is_default_url = bool(self.url) and self.url == os.environ.get("DMS_URL")
        return self.token == os.environ.get("DMS_TOKEN") and not is_default_url

    def select_site(self, site: SavedLogin) -> None:
        """Send all further requests to one of the `sites`."""
        self.sites, self.url, self.token = [site], site.url, site.token

    def select_named_site(self, on: str) -> str:
        """Select the joined site that `--on` names, and return an empty text. Return a machine's name unchanged."""
        site = next((site for site in self.sites if on and site.name == on), None)
        if site and self.has_several_sites:
            self.select_site(site)
        return "" if site else on

    def require_one_site(self) -> None:
        """Raise Refusal if a site is still to be selected."""
        if self.has_several_sites:
            detail = f"this needs one of the joined sites: {', '.join(site.name for site in self.sites)}"
            raise Refusal("several_sites", detail, hint="name it with --url NAME, or set DMS_URL")

    def copy_for_selection(self) -> Self:
        """Return a session in which a site can be selected, while this one keeps all."""
        return copy(self) if self.has_several_sites else self

    def copy_for_site(self, site: SavedLogin) -> Self:
        """Return the session of one of the `sites`."""
        session = copy(self)
        session.select_site(site)
        return session

    def collect_from_sites[Result](self, ask: Callable[[SiteSession], Result]) -> dict[str, Result]:
        """Return the result of each site that responds, and report the others. A single site has an empty name."""
        return collect_results(self, ask) if self.has_several_sites else {"": ask(self)}

    def prepare_retry(self, outage_s: float) -> bool:
        """Return whether a wait goes on after the site has been away for so long, and get ready for the next try."""
        self.client.reconnect()
        return outage_s < self.outage_timeout_s

    @answers.of_call
    def call(
        self, path: str, payload: Mapping[str, object] | None = None, *, timeout_s: float | None = None
    ) -> object:
        """Invoke the behavior `path` and return its response. Raises Refusal, but waits for a deployment that wakes."""
        if self.has_several_sites:
            select_site_for_request(self, path, payload or {})
        started_at, last_detail = time.monotonic(), ""
        while True:
            try:
                return self._invoke(path, payload or {}, timeout_s)
            except Refusal as refusal:
                if refusal.code != WAKING:
                    raise
                if refusal.detail != last_detail:
                    self.output.log(last_detail := refusal.detail)
            time.sleep(min(0.5 + (time.monotonic() - started_at) / 10, 15))

    @answers.of_whole
    def whole(self, path: str, member: str, *, at_once: int = 1000, **payload: Any) -> object:
        """Return the response of a behavior that answers in pages; its `member` holds the items of all pages."""
        response = self.call(path, {**payload, "Limit": at_once})
        while len(response[member]) < response["Total"]:
            more = self.call(path, {**payload, "Limit": at_once, "Offset": len(response[member])})[member]
            if not more:
                break
            response[member] += more
        return response

    @answers.of_get
    def get(self, path: str, **params: Any) -> object:
        """Read a resource below /api/v1. Raises Refusal."""
        if self.has_several_sites:
            select_site_for_request(self, path, params)
        return self.client.get(path, **params)

    def deployment(self, key: str) -> answers.DeploymentDetail:
        """Read a deployment by its id, its name or `owner/name`. Raises Refusal."""
        if self.has_several_sites:
            select_site_of_work(self, key)
        owner, _, name = key.rpartition("/")
        deployment: answers.DeploymentDetail = self.get(
            f"/deployments/{quote(name)}/", **({"owner": owner} if owner else {})
        )
        return deployment

    @answers.of_pages
    def pages(self, path: str, *, start: int = 0, **params: Any) -> list[object]:
        """Return the items of all pages of a list below /api/v1, from number `start` on, as JSON has them."""
        items: list[object] = []
        while True:
            page = self.get(path, limit=1000, offset=start + len(items), **params)
            items += page["items"]
            if not page["items"] or start + len(items) >= page["total"]:
                return items

    def stream(self, path: str, **params: Any) -> Iterator[bytes]:
        """Yield the chunks of a text stream below /api/v1. Raises Refusal."""
        return self.client.stream(path, **params)

    def log(self, path: str, **params: Any) -> Iterator[Frame]:
        """Yield the frames of a log below /api/v1, as `Transport.log` does."""
        return self.client.log(path, **params)


def find_joined_site(session: SiteSession) -> SavedLogin | None:
    """Return the session's site if this computer has joined it. Its owner is then a lender, whatever it claims."""
    return next((site for site in list_joined_sites(session.home) if site.url == session.client.url), None)


def add_site_field(item: Mapping[str, object], site: str) -> None:
    """Mark an item of a response with the name of its site, if there are several."""
    if site:
        cast("dict[str, object]", item)[SITE_FIELD] = site


def get_site_field(item: Mapping[str, object]) -> str:
    """Return the name of an item's site; empty unless there are several."""
    return str(item.get(SITE_FIELD, ""))


def join_first[Item](items: Sequence[Item], format_item: Callable[[Item], str]) -> str:
    """Return the first few items as a list for people, with the number of the others."""
    more = f" and {len(items) - NAMED_MAX:,} more" if len(items) > NAMED_MAX else ""
    return ", ".join(map(format_item, items[:NAMED_MAX])) + more


def is_missing_or_forbidden(refusal: Refusal) -> bool:
    """Say whether the site does not have what was asked for, or denies it the caller."""
    return refusal.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


@contextmanager
def suppress_missing_or_forbidden() -> Iterator[None]:
    """Leave the block silently if its question is about something lacking. Any other Refusal ends the verb."""
    try:
        yield
    except Refusal as refusal:
        if not is_missing_or_forbidden(refusal):
            raise


@contextmanager
def warn_on_refusal(output: Reporter, warning: str) -> Iterator[None]:
    """Leave the block after any Refusal, in a verb that also works without a site. After a fault, print `warning`."""
    try:
        yield
    except Refusal as refusal:
        if not is_missing_or_forbidden(refusal) and refusal.code != "site_down":
            output.log(f"{warning}: {refusal.detail}")
