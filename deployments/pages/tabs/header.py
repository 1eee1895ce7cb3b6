"""The head that all pages of one deployment share: its facts, its tabs, its actions, and the one to take next."""

from collections import Counter
from dataclasses import dataclass, fields, replace
from functools import cached_property
from typing import Final
from urllib.parse import urlencode

from django.http import HttpRequest
from django.urls import reverse
from django.utils import timezone

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.services import is_root
from deployments.addresses.selectors import Publication, list_publications
from deployments.addresses.visits import ensure_web_address
from deployments.allocations.selectors import list_gpu_models
from deployments.arrays.selectors import arrays_visible_to
from deployments.jobs.rules.periods import JobPeriods
from deployments.jobs.selectors import load_job_periods
from deployments.models import ARRAY_SERIES_PREFIX, Allocation, Array, Deployment, Schedule, WebAddress
from deployments.pages.detail import DeploymentPage
from deployments.pages.rules import CHANGE, LOG, QUEUE, START, choose_remedy, failed_for_capacity
from deployments.pages.tabs.addresses import INFO, build_deployment_urls, build_permalink
from deployments.results.checkpoints import filter_jobs_starting_empty
from deployments.results.copies import find_offline_results
from deployments.rules import states
from deployments.rules.reasons import exceeds_all_machines
from deployments.rules.sharing import Level
from deployments.selectors import READ_RESULTS, describe_access_denial, load_share_levels
from deployments.sharing.checks import format_visible_command, may_read_values
from deployments.sharing.selectors import SharingParty, list_colleague_names, list_sharing_parties
from deployments.sharing.teams import list_permitted_teams
from deployments.updates.pages.corrected_files import UnfinishedJob
from deployments.versions.selectors import find_job_spec, find_readable_ensemble
from node.actors import invocation
from node.pages.rules.states import ACTIONS
from node.periodic.hours import WeeklyHours

SHARE: Final = "/dms/node/deployment/share"
PATHS: Final = {
    "info": INFO,
    "logs": "/dms/node/deployment/logs",
    "exec": "/dms/node/allocation/exec",
    "results": READ_RESULTS,
    "stats": "/dms/node/allocation/stats",
    "history": "/dms/node/deployment/info/history",
    "open": "/dms/node/deployment/open",
    "list_computers": "/dms/node/deployment/open/client/list",
    "hook": "/dms/node/deployment/update/hook/info",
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
# The other tabs of a job are in the menu More.
JOB_TABS: Final = ("overview", "logs", "terminal", "files", "settings")
PHONE_TAB_COUNT: Final = 4


@dataclass(frozen=True, slots=True)
class DeploymentRights:
    """Whether the person may invoke each behavior of `PATHS` on the deployment."""

    info: bool
    logs: bool
    exec: bool
    results: bool
    stats: bool
    history: bool
    open: bool
    list_computers: bool
    hook: bool
    publish: bool
    restart_part: bool
    stop_part: bool
    change: bool
    move: bool
    stop: bool
    start: bool
    delete: bool

    @classmethod
    def from_identity(cls, identity: Identity, deployment: Deployment) -> DeploymentRights:
        """Return the rights of a person on a deployment that they see."""
        paths = (PATHS[right.name] for right in fields(cls))
        rights = cls(
            *(
                invocation.can_invoke(identity, p) and not describe_access_denial(identity, deployment, p)
                for p in paths
            )
        )
        # Its array runs a task again, and deletes it.
        return (
            replace(rights, start=False, change=False, delete=False) if deployment.is_array_task else rights
        )


@dataclass(frozen=True, slots=True)
class Tab:
    """One tab. It is in the menu More if it `is_in_menu`, and on a phone also if it `is_in_phone_menu`."""

    title: str
    icon: str
    address: str
    current: bool
    is_in_menu: bool
    is_in_phone_menu: bool


@dataclass(frozen=True, slots=True)
class SuggestedAction:
    """The action that a person most likely wants. `kind` is open, results, start, queue, change or log."""

    kind: str
    word: str
    icon: str
    address: str = ""
    label: str = ""


@dataclass(frozen=True, slots=True)
class MachineLabel:
    """A machine on which the deployment runs. `site` names its site, unless that is this one."""

    name: str
    site: str


@dataclass(frozen=True, slots=True)
class ShareFormData:
    """The content of the form that shares a deployment."""

    parties: list[SharingParty]
    levels: list[Level]
    known: list[str]

    @property
    def people(self) -> str:
        """The names of the people among the parties."""
        return ", ".join(party.name for party in self.parties if not party.team)


class DeploymentHeader:
    """The head of a page. `tab` is the page's tab; `alone` is for a page that live updates must not fetch again."""

    def __init__(
        self, request: HttpRequest, deployment: Deployment, tab: str, *, alone: bool = False
    ) -> None:
        self.request, self.deployment, self.tab, self.alone = request, deployment, tab, alone
        self.identity = get_caller_identity(request)
        self.page = DeploymentPage(deployment, self.identity, request.GET.dict())
        self.may = DeploymentRights.from_identity(self.identity, deployment)
        self.addresses = build_deployment_urls(self.identity, deployment)
        # A view sets this if the body of its page asks for a decision.
        self.yields = tab not in QUIET_TABS

    @property
    def live_address(self) -> str:
        """The address from which the page fetches its changes."""
        if self.alone:
            return f"{reverse('deployment-head', args=[self.deployment.pk])}?tab={self.tab}"
        return build_permalink(self.request, self.deployment)

    @cached_property
    def is_job(self) -> bool:
        """Whether the deployment is a single task."""
        return find_job_spec(self.deployment) is not None

    @property
    def command(self) -> str:
        """The command of a job."""
        return format_visible_command(self.identity, self.deployment)

    @cached_property
    def shows_values(self) -> bool:
        """Whether the person may read the values in its ensemble."""
        return may_read_values(self.identity, self.deployment)

    @cached_property
    def periods(self) -> JobPeriods:
        """When a job ran and waited. Any other deployment has no periods."""
        return load_job_periods(self.deployment, timezone.now())

    @cached_property
    def gpu_models(self) -> str:
        """The GPUs of a job, such as `2 × GeForce RTX 4070`."""
        rows = self.page.allocations if self.is_job else ()
        counts = Counter(model or "GPU" for row in rows for model in list_gpu_models(row))
        return ", ".join(model if count == 1 else f"{count} × {model}" for model, count in counts.items())

    @cached_property
    def has_results(self) -> bool:
        """Whether the deployment is a job that names results."""
        task = find_job_spec(self.deployment)
        return task is not None and bool(task.results)

    @cached_property
    def offers_download(self) -> bool:
        """Whether the head offers the results of a job: it runs, or this site has some or waits for them."""
        if not (self.may.results and self.has_results and self.page.allocations):
            return False
        row = self.page.allocations[0]
        if row.pk in self.page.results or row in self.page.reachable:
            return True
        return find_offline_results(row, is_unreachable=True) is not None

    @cached_property
    def schedule(self) -> tuple[str, str] | None:
        """The id of its schedule or its hours, and the words of the link there."""
        if key := self.deployment.parent_schedule_id:
            return key, "Run of a schedule"
        ensemble = find_readable_ensemble(self.deployment.version_id)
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
        permitted = [(key, icon, route) for key, icon, route, shown in rows if shown]
        in_bar = [key for key, *_ in permitted if key in JOB_TABS or not self.is_job]
        return [
            Tab(
                key.capitalize(),
                icon,
                self.addresses.reverse_route(route),
                current=key == current,
                is_in_menu=key not in in_bar,
                is_in_phone_menu=key not in in_bar[:PHONE_TAB_COUNT],
            )
            for key, icon, route in permitted
        ]

    @property
    def menu_tabs(self) -> list[Tab]:
        """The tabs that the menu More has on some screen."""
        return [tab for tab in self.tabs if tab.is_in_phone_menu]

    @property
    def changeable(self) -> bool:
        """Whether the head offers Change."""
        return (
            self.may.change and not (self.deployment.site or self.deployment.awaits) and self.tab != "change"
        )

    @property
    def offers_correction(self) -> bool:
        """Whether the head offers to continue a job with corrected files. Only its owner has its uploads."""
        is_own = self.deployment.owner_id == self.identity.pk
        return is_own and self.changeable and UnfinishedJob.find(self.deployment) is not None

    @property
    def startable(self) -> bool:
        """Whether the head offers Start."""
        return self.may.start and self.page.startable

    @property
    def resumable(self) -> bool:
        """Whether the head offers to continue a job that Start would begin without its results."""
        return self.startable and bool(self.page.jobs_starting_empty)

    @property
    def can_start_over(self) -> bool:
        """Whether the head offers to begin a job empty that Start would continue."""
        with_results = filter_jobs_starting_empty(self.page.allocations, resume=False)
        return self.startable and with_results != filter_jobs_starting_empty(self.page.allocations)

    @property
    def movable(self) -> bool:
        """Whether the person can move the deployment now."""
        deployment = self.deployment
        return (
            self.may.move
            and not deployment.site
            and deployment.launched
            and self.page.stoppable
            and not deployment.update_id
        )

    @cached_property
    def next_step(self) -> SuggestedAction | None:
        """Open for a service, the results of a finished task, the remedy of a failure, Start after a stop."""
        deployment, page = self.deployment, self.page
        if not page.deletable or (deployment.sleeping and page.web_pages):
            return self._find_open_action()
        offered: dict[str, SuggestedAction] = {}
        if self.startable:
            offered[START] = SuggestedAction(START, ACTIONS["start"].word, ACTIONS["start"].icon)
        if self.may.logs and self.tab != "logs" and any(row.started_at for row in page.allocations):
            offered[LOG] = SuggestedAction(LOG, "Read the log", "align-left", self._build_log_url())
        if deployment.status == states.FAILED:
            if self.startable and failed_for_capacity(deployment.reasons):
                return SuggestedAction(QUEUE, "Wait in the queue", "clock")
            kind, word = choose_remedy(str(reason.get("check", "")) for reason in deployment.reasons)
            if any(map(exceeds_all_machines, deployment.reasons)):
                word = ACTIONS["change"].word  # there is no more to give
            if self.changeable:
                address = self.addresses.reverse_route("deployment-change")
                offered[CHANGE] = SuggestedAction(CHANGE, word, ACTIONS["change"].icon, address)
            return offered.get(kind) or offered.get(CHANGE) or offered.get(START)
        if deployment.shown == states.COMPLETED:
            if self.offers_download:
                return None
            return self._find_results_action() or offered.get(LOG)
        return offered.get(START)

    def _find_open_action(self) -> SuggestedAction | None:
        if not (self.may.open and self.page.web_pages):
            return None
        first, action = self.page.web_pages[0], ACTIONS["open"]
        address = reverse("open-port", args=[self.deployment.pk, first.route, first.port])
        return SuggestedAction(
            "open", action.word, action.icon, address, f"Open {first.service}, port {first.port}"
        )

    def _find_results_action(self) -> SuggestedAction | None:
        rows = [row for row in self.page.allocations if row.pk in self.page.results]
        if not (self.may.exec and rows) or self.tab == "files":
            return None
        return SuggestedAction("results", "Show results", "folder", self.build_files_url(rows[0]))

    def _build_log_url(self) -> str:
        failed = [row for row in self.page.allocations if row.status == Allocation.Status.FAILED]
        query = f"?{urlencode({'of': failed[0].name})}" if failed and self.page.allocations_total > 1 else ""
        return self.addresses.reverse_route("deployment-logs") + query

    def build_files_url(self, row: Allocation) -> str:
        """Return the address of an allocation's files, or of its results once it has ended."""
        folder = self.page.results.get(row.pk) if row.ended_at else ""
        query = f"?{urlencode({'path': folder})}" if folder else ""
        return self.addresses.reverse_route("allocation-files", row.name) + query

    @cached_property
    def web_address(self) -> WebAddress | None:
        """The address to which Open leads."""
        if not (self.next_step and self.next_step.kind == "open"):
            return None
        return ensure_web_address(self.page.web_pages[0].allocation, self.page.web_pages[0].port)

    @cached_property
    def array(self) -> Array | None:
        """The array of which it is a task, if the person sees that."""
        if not self.deployment.is_array_task:
            return None
        return (
            arrays_visible_to(self.identity)
            .filter(pk=self.deployment.series.removeprefix(ARRAY_SERIES_PREFIX))
            .first()
        )

    @cached_property
    def machines(self) -> list[MachineLabel]:
        """The machines of its allocations."""
        names = self.page.site_names
        rows = self.page.allocations
        return list(dict.fromkeys(MachineLabel(row.node.name, names.get(row.node.site, "")) for row in rows))

    @cached_property
    def public(self) -> list[Publication]:
        """Its ports that people open without a login."""
        return list_publications(self.deployment.pk)

    @cached_property
    def sharing(self) -> ShareFormData | None:
        """The content of the form Share; None for people who may not share the deployment."""
        identity = self.identity
        owns = self.deployment.owner_id == identity.pk or is_root(identity)
        if not owns or not invocation.can_invoke(identity, SHARE):
            return None
        suggestions = [*list_permitted_teams(identity, SHARE), *list_colleague_names(identity)]
        return ShareFormData(list_sharing_parties(self.deployment), list(Level), suggestions)

    @property
    def leavable(self) -> bool:
        """Whether somebody shares the deployment with the person."""
        return self.deployment.pk in load_share_levels(self.identity)
