"""Search over the names of everything that a person may see."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from django.contrib import admin
from django.contrib.auth.decorators import login_required
from django.db.models import Case, Model, Q, QuerySet, When
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.utils.http import urlencode
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Token
from deployments.arrays.selectors import arrays_visible_to
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.schedules.selectors import list_schedules
from deployments.secrets.selectors import secrets_visible_to
from deployments.selectors import list_deployments
from deployments.volumes.selectors import volumes_visible_to
from dmsweb.accounts.services import query_own_users
from dmsweb.pages.admin.ports import is_port_in_use
from dmsweb.pages.navigation import DEPLOYMENTS, build_navigation
from node.actors.invocation import can_invoke
from node.pages.storage_lists import SEARCH_MAX
from node.selectors import nodes_visible_to, peers_visible_to

SHOWN: Final = 6
# A shorter text would match keys by chance.
KEY_ENDING_MIN: Final = 4


@dataclass(frozen=True, slots=True)
class SearchHit:
    """One thing that was found. `note` tells it from others with its name."""

    name: str
    url: str
    note: str = ""
    state: str = ""


@dataclass(frozen=True, slots=True)
class SearchGroup:
    """The hits of one kind, at most one more than are shown, and the page that lists all of them."""

    title: str
    icon: str
    hits: list[SearchHit]
    listed_at: str = ""

    @property
    def shown(self) -> list[SearchHit]:
        """The best hits."""
        return self.hits[:SHOWN]

    @property
    def more(self) -> bool:
        """Whether hits were left out."""
        return len(self.hits) > SHOWN


@require_safe
@login_required
def search(request: HttpRequest) -> HttpResponse:
    """Show what has the words of `q` in its name. The field at the top of each page fetches this, too."""
    identity = get_caller_identity(request)
    # PostgreSQL refuses a text with a null character.
    query = request.GET.get("q", "").replace("\x00", "").strip()[:SEARCH_MAX]
    groups = []
    if query:
        groups = [
            group
            for group in (*_search_each_kind(identity, query), *_search_pages(request, identity, query))
            if group.hits
        ]
    return render(request, "pages/search.html", {"words": query, "found": groups})


def _search_pages(request: HttpRequest, identity: Identity, query: str) -> Iterator[SearchGroup]:
    """Yield the matching pages of the navigation, and the admin panel's lists for those who may open them."""
    staff, needle = admin.site.has_permission(request), query.lower()
    admin_hits = [
        SearchHit(str(table["name"]), table["admin_url"])
        for app in (admin.site.get_app_list(request) if staff else ())
        for table in app["models"]
        if table["admin_url"] and needle in table["name"].lower()
    ]
    admin_hits.sort(key=lambda hit: len(hit.name))
    if staff:
        admin_hits += _search_ports_and_tokens(query)
    admin_urls = {hit.url for hit in admin_hits}
    page_hits = [
        SearchHit(page.title, page.url, page.alias)
        for page in build_navigation(identity, "", staff=staff).pages
        if needle in f"{page.title} {page.alias}".lower() and page.url not in admin_urls
    ]
    yield SearchGroup("Pages", "arrow-right", page_hits)
    yield SearchGroup("Admin lists", "shield-lock", admin_hits, reverse("admin:index"))


def _search_ports_and_tokens(query: str) -> Iterator[SearchHit]:
    """Yield the admin's lists that have this port, or a token for a key with this ending."""
    if is_port_in_use(query):
        yield SearchHit(f"Port {query}", reverse("admin:node_portreservation_changelist", query={"q": query}))
    if len(query) >= KEY_ENDING_MIN and Token.objects.filter(subject__endswith=query).exists():
        url = reverse("admin:capabilities_token_changelist", query={"q": query})
        yield SearchHit("UCAN tokens of this key", url)


def _search_each_kind(identity: Identity, query: str) -> Iterator[SearchGroup]:
    """Yield the hits of each kind whose list `identity` may open."""
    query_string = f"?{urlencode({'q': query})}"

    def format_owner(owner: Identity) -> str:
        return "" if owner.pk == identity.pk else str(owner)

    if can_invoke(identity, DEPLOYMENTS):
        rows = list_deployments(identity).select_related("owner").order_by("-created_at")
        hits = [
            SearchHit(
                deployment.name,
                reverse("deployment", args=[deployment.pk]),
                format_owner(deployment.owner),
                deployment.shown,
            )
            for deployment in _list_best_matches(rows, query)
        ]
        yield SearchGroup("Deployments", "stack-2", hits, reverse("deployments") + query_string)
        hits = [
            SearchHit(array.name, reverse("array", args=[array.pk]), format_owner(array.owner), array.state)
            for array in _list_best_matches(arrays_visible_to(identity).select_related("owner"), query)
        ]
        yield SearchGroup("Arrays", "layout-grid", hits, reverse("deployments") + query_string)
        hits = [
            SearchHit(
                schedule.name,
                reverse("schedule", args=[schedule.pk]),
                format_owner(schedule.owner),
                "paused" if schedule.paused else "scheduled",
            )
            for schedule in _list_best_matches(list_schedules(identity).filter(service=None), query)
        ]
        yield SearchGroup("Schedules", "calendar-time", hits, reverse("schedules"))
    if can_invoke(identity, "/dms/node/volume/list"):
        hits = [
            SearchHit(volume.name, reverse("volume", args=[volume.pk]), f"on {volume.node.name}")
            for volume in _list_best_matches(
                volumes_visible_to(identity).exclude(name__in=MANAGED_VOLUMES), query
            )
        ]
        yield SearchGroup("Volumes", "database", hits, reverse("volumes") + query_string)
    if can_invoke(identity, "/dms/node/deployment/secret/list"):
        list_url = reverse("secrets")
        hits = [
            SearchHit(secret.name, f"{list_url}#secret-{secret.pk}")
            for secret in _list_best_matches(secrets_visible_to(identity), query)
        ]
        yield SearchGroup("Secrets", "key", hits, list_url)
    hits = [
        SearchHit(node.name, reverse("node", args=[node.pk]))
        for node in _list_best_matches(nodes_visible_to(identity), query)
    ]
    yield SearchGroup("Machines", "server-2", hits, reverse("nodes"))
    hits = [
        SearchHit(str(peer), reverse("peer", args=[peer.pk]))
        for peer in _list_best_matches(peers_visible_to(identity), query)
    ]
    yield SearchGroup("Other sites", "topology-star-3", hits, reverse("peers") + query_string)
    if can_invoke(identity, "/dms/user/list"):
        list_url = reverse("people")
        hits = [
            SearchHit(user.username, list_url)
            for user in _list_best_matches(query_own_users(), query, "username")
        ]
        yield SearchGroup("People", "user", hits, list_url)


def _list_best_matches[Row: Model](rows: QuerySet[Row], query: str, field: str = "name") -> list[Row]:
    """Return the first rows with `query` in their name: the very name, then names that begin with it."""
    rank = Case(
        When(Q(**{f"{field}__iexact": query}), then=0),
        When(Q(**{f"{field}__istartswith": query}), then=1),
        default=2,
    )
    return list(rows.filter(**{f"{field}__icontains": query}).order_by(rank, field, "-pk")[: SHOWN + 1])
