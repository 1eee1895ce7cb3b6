"""The entries of the sidebar, the pages one level below them, and who may open each."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from django.urls import reverse

from capabilities.models import Identity
from capabilities.services import is_root
from node.actors.invocation import can_invoke
from node.selectors import SEES_PEERS

# Conditions that are no capability. All other values of `Page.needs` are paths of behaviors.
ROOT: Final = "root"
STAFF: Final = "staff"
DEPLOYMENTS: Final = "/dms/node/deployment/list"


@dataclass(frozen=True, slots=True)
class Page:
    """A page of the navigation. `key` is the letter after `g` that opens it."""

    title: str
    route: str
    icon: str = ""
    needs: str = ""
    key: str = ""
    below: tuple[Page, ...] = ()


SECTIONS: Final = {
    "": (
        Page("Home", "overview", "home", key="o"),
        Page(
            "Deployments",
            "deployments",
            "stack-2",
            DEPLOYMENTS,
            "d",
            below=(Page("Queue", "queue", needs="/dms/node/queue/list"),),
        ),
        Page("Schedules", "schedules", "calendar-time", f"{DEPLOYMENTS}/schedules"),
        Page(
            "Volumes",
            "volumes",
            "database",
            "/dms/node/volume/list",
            "v",
            below=(Page("Images", "images", needs="/dms/node/image/list"),),
        ),
        Page("Secrets", "secrets", "key", "/dms/node/deployment/secret/list"),
    ),
    "Pool": (
        Page(
            "Machines",
            "nodes",
            "server-2",
            key="n",
            below=(
                Page("Jobs", "jobs", needs=DEPLOYMENTS),
                Page("Other sites", "peers", needs=SEES_PEERS, key="s"),
                Page("Topology", "topology", needs=SEES_PEERS),
            ),
        ),
        Page("Lending", "lending", "heart-handshake", "/dms/node/onboarding/lending/status"),
        Page(
            "Costs",
            "costs",
            "coins",
            "/dms/node/cost/list",
            below=(
                Page("Contracts", "contracts", needs="/dms/tokenomics/contract/list"),
                Page("Budgets", "budgets", needs="/dms/node/cost/budget/list"),
            ),
        ),
        Page("Usage", "usage", "chart-line", "/dms/node/usage/list", "u"),
    ),
    "Site": (
        Page(
            "People",
            "people",
            "users",
            "/dms/user/list",
            "p",
            below=(
                Page("Teams", "teams", needs="/dms/team/list"),
                Page("Capabilities", "capabilities", key="c"),
            ),
        ),
        Page("Activity", "audit", "activity", ROOT, "a"),
        Page("Backups", "backups", "archive", "/dms/backup/status"),
        Page(
            "Settings",
            "settings",
            "settings",
            "/dms/site/settings/get",
            below=(Page("Admin panel", "admin:index", needs=STAFF),),
        ),
    ),
}


@dataclass(frozen=True, slots=True)
class Entry:
    """A page that the person may open, with those below it that they may open, too."""

    title: str
    url: str
    icon: str
    key: str
    below: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Navigation:
    """The sidebar of one person on one page."""

    sections: list[tuple[str, list[Entry]]]
    # All pages, also those whose entry above is closed to the person. Search and the keys lead to them.
    pages: list[Entry]
    # The entries that lead to the open page, from the top.
    trail: list[Entry]


def navigation(identity: Identity, path: str, *, staff: bool) -> Navigation:
    """Return the entries that `identity` may open, and where `path` lies among them."""
    granted = {"": True, ROOT: is_root(identity), STAFF: staff}
    everything: list[Entry] = []

    def entries(pages: tuple[Page, ...]) -> Iterator[Entry]:
        for page in pages:
            below = tuple(entries(page.below))
            if page.needs not in granted:
                granted[page.needs] = can_invoke(identity, page.needs)
            if not granted[page.needs]:
                continue
            everything.append(Entry(page.title, reverse(page.route), page.icon, page.key, below))
            yield everything[-1]

    sections = [(title, shown) for title, pages in SECTIONS.items() if (shown := list(entries(pages)))]
    return Navigation(sections, everything, _trail([one for _, shown in sections for one in shown], path))


def _trail(tops: list[Entry], path: str) -> list[Entry]:
    """Return the way to the entry with the longest address that `path` begins with."""
    ways = [[top] for top in tops] + [[top, one] for top in tops for one in top.below]
    leading = [way for way in ways if path.startswith(way[-1].url) and (way[-1].url != "/" or path == "/")]
    return max(leading, key=lambda way: len(way[-1].url), default=[])
