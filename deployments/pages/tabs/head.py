"""The head that all pages of one deployment share: its facts, its tabs, its actions, and the one to take next."""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from functools import cached_property
from typing import Final
from urllib.parse import urlencode

from django.http import HttpRequest
from django.urls import reverse

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.services import is_root
from deployments.access.open.selectors import Publication, publications_of
from deployments.access.open.visits import address_of
from deployments.access.sharing.selectors import Party, colleagues, parties
from deployments.access.sharing.teams import own_teams
from deployments.lifecycle.array.selectors import arrays_visible_to
from deployments.lifecycle.version.selectors import readable
from deployments.models import OF_ARRAY, Allocation, Array, Deployment, Schedule, WebAddress
from deployments.pages.detail import DeploymentPage
from deployments.pages.rules.remedies import CHANGE, LOG, START, remedy_for
from deployments.pages.tabs.addresses import INFO, addresses_of, lasting_address
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.selectors import lacks_on, levels_of
from node.actors import invocation
from node.pages.rules.states import ACTIONS
from node.periodic.hours import WeeklyHours

SHARE: Final = "/dms/node/deployment/share"
PATHS: Final = {
    "info": INFO,
    "logs": "/dms/node/deployment/logs",
    "exec": "/dms/node/allocation/exec",
    "stats": "/dms/node/allocation/stats",
    "history": "/dms/node/deployment/info/history",
    "open": "/dms/node/deployment/open",
    "publish": "/dms/node/deployment/publish",
    "restart_part": "/dms/node/allocation/restart",
    "stop_part": "/dms/node/allocation/stop",
    "change": "/dms/node/deployment/update",
    "move": "/dms/node/deployment/move",
    "stop": "/dms/node/deployment/shutdown",
    "start": "/dms/node/deployment/start",
    "delete": "/dms/node/deployment/delete",
}
# These tabs have no main action of their own, so the head's next step is the primary one there.
QUIET_TABS: Final = ("overview", "logs", "usage", "details")


@dataclass(frozen=True, slots=True)
class Rights:
    """Whether the person may invoke each behavior of `PATHS` on the deployment."""

    info: bool
    logs: bool
    exec: bool
    stats: bool
    history: bool
    open: bool
    publish: bool
    restart_part: bool
    stop_part: bool
    change: bool
    move: bool
    stop: bool
    start: bool
    delete: bool

    @classmethod
    def of(cls, identity: Identity, deployment: Deployment) -> Rights:
        """Return the rights of a person on a deployment that they see."""
        paths = (PATHS[one.name] for one in fields(cls))
        found = cls(
            *(invocation.can_invoke(identity, p) and not lacks_on(identity, deployment, p) for p in paths)
        )
        # Its array runs a task again, and deletes it.
        return replace(found, start=False, change=False, delete=False) if deployment.is_array_task else found


@dataclass(frozen=True, slots=True)
class Tab:
    """One tab."""

    title: str
    icon: str
    address: str
    current: bool


@dataclass(frozen=True, slots=True)
class NextStep:
    """The action that a person most likely wants. `kind` is open, results, start, change or log."""

    kind: str
    word: str
    icon: str
    address: str = ""
    label: str = ""


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine on which the deployment runs. `site` names its site, unless that is this one."""

    name: str
    site: str


@dataclass(frozen=True, slots=True)
class Sharing:
    """The content of the form that shares a deployment."""

    parties: list[Party]
    levels: list[Level]
    known: list[str]

    @property
    def people(self) -> str:
        """The names of the people among the parties."""
        return ", ".join(one.name for one in self.parties if not one.team)


class Head:
    """The head of a page. `tab` is the page's tab; `alone` is for a page that live updates must not fetch again."""

    def __init__(
        self, request: HttpRequest, deployment: Deployment, tab: str, *, alone: bool = False
    ) -> None:
        self.request, self.deployment, self.tab, self.alone = request, deployment, tab, alone
        self.identity = get_caller_identity(request)
        self.page = DeploymentPage(deployment, request.GET.dict())
        self.may = Rights.of(self.identity, deployment)
        self.addresses = addresses_of(self.identity, deployment)
        # A view sets this if the body of its page asks for a decision.
        self.yields = tab not in QUIET_TABS

    @property
    def live_address(self) -> str:
        """The address from which the page fetches its changes."""
        if self.alone:
            return f"{reverse('deployment-head', args=[self.deployment.pk])}?tab={self.tab}"
        return lasting_address(self.request, self.deployment)

    @cached_property
    def schedule(self) -> tuple[str, str] | None:
        """The id of its schedule or its hours, and the words of the link there."""
        if key := self.deployment.run_of:
            return key, "Run of a schedule"
        ensemble = readable(self.deployment.version_id)
        if not (ensemble and ensemble.timing.hours):
            return None
        row = Schedule.objects.filter(service=self.deployment).first()
        if row is None:
            return None
        state = "Hours paused" if row.paused else "Starts again" if row.resting else "Hours"
        return row.pk, f"{state}: {WeeklyHours.parse(row.when, row.time_zone).words}"

    @cached_property
    def tabs(self) -> list[Tab]:
        """The tabs that the person may open."""
        may = self.may
        rows = (
            ("overview", "layout-dashboard", "deployment", may.info),
            ("logs", "align-left", "deployment-logs", may.info and may.logs),
            ("terminal", "terminal-2", "deployment-terminal", may.info and may.exec),
            ("files", "folder", "deployment-files", may.info and may.exec),
            ("versions", "history", "deployment-versions", may.history and not self.deployment.site),
            ("usage", "chart-line", "deployment-usage", may.info and may.stats),
            ("network", "topology-star-3", "deployment-network", may.info and not self.deployment.site),
            ("settings", "adjustments-horizontal", "deployment-settings", may.info),
            ("details", "list-details", "deployment-details", may.info),
        )
        current = "versions" if self.tab == "change" else self.tab
        return [
            Tab(key.capitalize(), icon, self.addresses.of(route), key == current)
            for key, icon, route, shown in rows
            if shown
        ]

    @property
    def changeable(self) -> bool:
        """Whether the head offers Change."""
        return (
            self.may.change and not (self.deployment.site or self.deployment.awaits) and self.tab != "change"
        )

    @property
    def startable(self) -> bool:
        """Whether the head offers Start."""
        return self.may.start and self.page.startable

    @property
    def movable(self) -> bool:
        """Whether the person can move the deployment now."""
        it = self.deployment
        return self.may.move and not it.site and it.launched and self.page.stoppable and not it.update_id

    @cached_property
    def next_step(self) -> NextStep | None:
        """Open for a service, the results of a finished task, the remedy of a failure, Start after a stop."""
        it, page = self.deployment, self.page
        if not page.deletable or (it.sleeping and page.web_pages):
            return self._opening()
        offered: dict[str, NextStep] = {}
        if self.startable:
            offered[START] = NextStep(START, ACTIONS["start"].word, ACTIONS["start"].icon)
        if self.may.logs and self.tab != "logs" and any(row.started_at for row in page.allocations):
            offered[LOG] = NextStep(LOG, "Read the log", "align-left", self._log_address())
        if it.status == states.FAILED:
            kind, word = remedy_for(str(reason.get("check", "")) for reason in it.reasons)
            if self.changeable:
                address = self.addresses.of("deployment-change")
                offered[CHANGE] = NextStep(CHANGE, word, ACTIONS["change"].icon, address)
            return offered.get(kind) or offered.get(CHANGE) or offered.get(START)
        if it.shown == states.COMPLETED:
            return self._results() or offered.get(LOG)
        return offered.get(START)

    def _opening(self) -> NextStep | None:
        if not (self.may.open and self.page.web_pages):
            return None
        first, action = self.page.web_pages[0], ACTIONS["open"]
        address = reverse("open-port", args=[self.deployment.pk, first.route, first.port])
        return NextStep("open", action.word, action.icon, address, f"Open {first.service}, port {first.port}")

    def _results(self) -> NextStep | None:
        rows = [row for row in self.page.allocations if row.pk in self.page.results]
        if not (self.may.exec and rows) or self.tab == "files":
            return None
        return NextStep("results", ACTIONS["results"].word, ACTIONS["results"].icon, self.files_of(rows[0]))

    def _log_address(self) -> str:
        failed = [row for row in self.page.allocations if row.status == Allocation.Status.FAILED]
        query = f"?{urlencode({'of': failed[0].name})}" if failed and self.page.allocations_total > 1 else ""
        return self.addresses.of("deployment-logs") + query

    def files_of(self, row: Allocation) -> str:
        """Return the address of an allocation's files, or of its results once it has ended."""
        folder = self.page.results.get(row.pk) if row.ended_at else ""
        query = f"?{urlencode({'path': folder})}" if folder else ""
        return self.addresses.of("allocation-files", row.name) + query

    @cached_property
    def web_address(self) -> WebAddress | None:
        """The address to which Open leads."""
        if not (self.next_step and self.next_step.kind == "open"):
            return None
        return address_of(self.page.web_pages[0].allocation, self.page.web_pages[0].port)

    @cached_property
    def array(self) -> Array | None:
        """The array of which it is a task, if the person sees that."""
        if not self.deployment.is_array_task:
            return None
        return (
            arrays_visible_to(self.identity).filter(pk=self.deployment.series.removeprefix(OF_ARRAY)).first()
        )

    @cached_property
    def machines(self) -> list[Machine]:
        """The machines of its allocations."""
        names = self.page.site_names
        rows = self.page.allocations
        return list(dict.fromkeys(Machine(row.node.name, names.get(row.node.site, "")) for row in rows))

    @cached_property
    def public(self) -> list[Publication]:
        """Its ports that people open without a login."""
        return publications_of(self.deployment.pk)

    @cached_property
    def sharing(self) -> Sharing | None:
        """The content of the form Share; None for people who may not share the deployment."""
        identity = self.identity
        owns = self.deployment.owner_id == identity.pk or is_root(identity)
        if not owns or not invocation.can_invoke(identity, SHARE):
            return None
        known = [*own_teams(identity, SHARE), *colleagues(identity)]
        return Sharing(parties(self.deployment), list(Level), known)

    @property
    def leavable(self) -> bool:
        """Whether somebody shares the deployment with the person."""
        return self.deployment.pk in levels_of(self.identity)
