"""The entries of the sidebar, the pages one level below them, and who may open each."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from django.urls import reverse

from capabilities.models import Identity
from capabilities.services import is_root
from dmsweb.accounts.guest_routes import can_open_route
from node.actors.invocation import can_invoke
from node.selectors import SEES_PEERS

# Conditions that are no capability. All other values of `NavigationPage.needs` are paths of behaviors.
ROOT: Final = "root"
STAFF: Final = "staff"
DEPLOYMENTS: Final = "/dms/node/deployment/list"


@dataclass(frozen=True, slots=True)
class NavigationPage:
    """A page of the navigation. `key` is the letter after `g` that opens it. The search knows its `alias`, too."""

    title: str
    route: str
    icon: str = ""
    needs: str = ""
    key: str = ""
    below: tuple[NavigationPage, ...] = ()
    alias: str = ""


ADMIN_LISTS: Final = (
    NavigationPage("Nodes", "admin:node_node_changelist", "server-2", STAFF),
    NavigationPage("Allocations", "admin:deployments_allocation_changelist", "box", STAFF),
    NavigationPage("Ports", "admin:node_portreservation_changelist", "plug", STAFF),
    NavigationPage("UCAN tokens", "admin:capabilities_token_changelist", "certificate", STAFF),
)
SECTIONS: Final = {
    "": (
        NavigationPage("Home", "overview", "home", key="o"),
        NavigationPage(
            "Deployments",
            "deployments",
            "stack-2",
            DEPLOYMENTS,
            "d",
            below=(NavigationPage("Queue", "queue", needs="/dms/node/queue/list"),),
        ),
        NavigationPage("Schedules", "schedules", "calendar-time", f"{DEPLOYMENTS}/schedules"),
        NavigationPage(
            "Volumes",
            "volumes",
            "database",
            "/dms/node/volume/list",
            "v",
            below=(NavigationPage("Images", "images", needs="/dms/node/image/list"),),
        ),
        NavigationPage("Secrets", "secrets", "key", "/dms/node/deployment/secret/list"),
    ),
    "Pool": (
        NavigationPage(
            "Machines",
            "nodes",
            "server-2",
            key="n",
            below=(
                NavigationPage("Workloads", "jobs", needs=DEPLOYMENTS),
                NavigationPage("Other sites", "peers", needs=SEES_PEERS, key="s"),
                NavigationPage("Topology", "topology", needs=SEES_PEERS),
            ),
        ),
        NavigationPage("Lending", "lending", "heart-handshake", "/dms/node/onboarding/lending/status"),
        NavigationPage(
            "Costs",
            "costs",
            "coins",
            "/dms/node/cost/list",
            below=(
                NavigationPage("Contracts", "contracts", needs="/dms/tokenomics/contract/list"),
                NavigationPage("Budgets", "budgets", needs="/dms/node/cost/budget/list"),
            ),
        ),
        NavigationPage("Usage", "usage", "chart-line", "/dms/node/usage/list", "u"),
    ),
    "Site": (
        NavigationPage(
            "People",
            "people",
            "users",
            "/dms/user/list",
            "p",
            below=(
                NavigationPage("Teams", "teams", needs="/dms/team/list"),
                NavigationPage("Capabilities", "capabilities", key="c", alias="UCAN tokens"),
            ),
        ),
        NavigationPage("Activity", "audit", "activity", ROOT, "a"),
        NavigationPage("Backups", "backups", "archive", "/dms/backup/status"),
        NavigationPage("Settings", "settings", "settings", "/dms/site/settings/get"),
        NavigationPage("Admin panel", "admin:index", "shield-lock", STAFF, below=ADMIN_LISTS),
    ),
}


@dataclass(frozen=True, slots=True)
class SidebarEntry:
    """A page that the person may open, with those below it that they may open, too."""

    title: str
    url: str
    icon: str
    key: str
    below: tuple[SidebarEntry, ...]
    alias: str


@dataclass(frozen=True, slots=True)
class Navigation:
    """The sidebar of one person on one page."""

    sections: list[tuple[str, list[SidebarEntry]]]
    # All pages, also those whose entry above is closed to the person. Search and the keys lead to them.
    pages: list[SidebarEntry]
    # The entries that lead to the open page, from the top.
    trail: list[SidebarEntry]


def build_navigation(identity: Identity, path: str, *, staff: bool) -> Navigation:
    """Return the entries that `identity` may open, and where `path` lies among them."""
    granted = {"": True, ROOT: is_root(identity), STAFF: staff}
    all_entries: list[SidebarEntry] = []

    def build_entries(pages: tuple[NavigationPage, ...]) -> Iterator[SidebarEntry]:
        for page in pages:
            below = tuple(build_entries(page.below))
            if page.needs not in granted:
                granted[page.needs] = can_invoke(identity, page.needs)
            if not (granted[page.needs] and can_open_route(identity, page.route)):
                continue
            all_entries.append(
                SidebarEntry(page.title, reverse(page.route), page.icon, page.key, below, page.alias)
            )
            yield all_entries[-1]

    sections = [
        (title, visible) for title, pages in SECTIONS.items() if (visible := list(build_entries(pages)))
    ]
    return Navigation(
        sections,
        all_entries,
        _build_breadcrumbs([entry for _, visible in sections for entry in visible], path),
    )


def _build_breadcrumbs(tops: list[SidebarEntry], path: str) -> list[SidebarEntry]:
    """Return the way to the entry with the longest address that `path` begins with."""
    trails = [[top] for top in tops] + [[top, entry] for top in tops for entry in top.below]
    leading = [
        trail for trail in trails if path.startswith(trail[-1].url) and (trail[-1].url != "/" or path == "/")
    ]
    return max(leading, key=lambda way: len(way[-1].url), default=[])
