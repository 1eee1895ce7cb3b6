"""Search over the names of everything that a person may see."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, TypeVar

from django.contrib.auth.decorators import login_required
from django.db.models import Case, Model, Q, QuerySet, When
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.utils.http import urlencode
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from deployments.lifecycle.array_selectors import arrays_visible_to
from deployments.operations.schedule.selectors import list_schedules
from deployments.selectors import list_deployments
from deployments.storage.secret.selectors import secrets_visible_to
from deployments.storage.volume.selectors import volumes_visible_to
from dmsweb.accounts.models import User
from dmsweb.pages.navigation import DEPLOYMENTS, navigation
from node.actors.invocation import can_invoke
from node.pages.storage_lists import SEARCH_MAX
from node.selectors import nodes_visible_to, peers_visible_to

SHOWN: Final = 6
Row = TypeVar("Row", bound=Model)


@dataclass(frozen=True, slots=True)
class Hit:
    """One thing that was found. `note` tells it from others with its name."""

    name: str
    url: str
    note: str = ""
    state: str = ""


@dataclass(frozen=True, slots=True)
class Found:
    """The hits of one kind, at most one more than are shown, and the page that lists all of them."""

    title: str
    icon: str
    hits: list[Hit]
    listed_at: str = ""

    @property
    def shown(self) -> list[Hit]:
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
    words = request.GET.get("q", "").replace("\x00", "").strip()[:SEARCH_MAX]
    found = []
    if words:
        pages = navigation(identity, "", staff=bool(getattr(request.user, "is_staff", False))).pages
        named = [Hit(page.title, page.url) for page in pages if words.lower() in page.title.lower()]
        found = [one for one in (*_things(identity, words), Found("Pages", "arrow-right", named)) if one.hits]
    return render(request, "pages/search.html", {"words": words, "found": found})


def _things(identity: Identity, words: str) -> Iterator[Found]:
    """Yield the hits of each kind whose list `identity` may open."""
    asked = f"?{urlencode({'q': words})}"

    def whose(owner: Identity) -> str:
        return "" if owner.pk == identity.pk else str(owner)

    if can_invoke(identity, DEPLOYMENTS):
        rows = list_deployments(identity).select_related("owner").order_by("-created_at")
        hits = [
            Hit(one.name, reverse("deployment", args=[one.pk]), whose(one.owner), one.shown)
            for one in _best(rows, words)
        ]
        yield Found("Deployments", "stack-2", hits, reverse("deployments") + asked)
        hits = [
            Hit(one.name, reverse("array", args=[one.pk]), whose(one.owner), one.state)
            for one in _best(arrays_visible_to(identity).select_related("owner"), words)
        ]
        yield Found("Arrays", "layout-grid", hits, reverse("deployments") + asked)
        hits = [
            Hit(
                one.name,
                reverse("schedule", args=[one.pk]),
                whose(one.owner),
                "paused" if one.paused else "scheduled",
            )
            for one in _best(list_schedules(identity).filter(service=None), words)
        ]
        yield Found("Schedules", "calendar-time", hits, reverse("schedules"))
    if can_invoke(identity, "/dms/node/volume/list"):
        hits = [
            Hit(one.name, reverse("volume", args=[one.pk]), f"on {one.node.name}")
            for one in _best(volumes_visible_to(identity), words)
        ]
        yield Found("Volumes", "database", hits, reverse("volumes") + asked)
    if can_invoke(identity, "/dms/node/deployment/secret/list"):
        listed = reverse("secrets")
        hits = [
            Hit(one.name, f"{listed}#secret-{one.pk}") for one in _best(secrets_visible_to(identity), words)
        ]
        yield Found("Secrets", "key", hits, listed)
    hits = [Hit(one.name, reverse("node", args=[one.pk])) for one in _best(nodes_visible_to(identity), words)]
    yield Found("Machines", "server-2", hits, reverse("nodes"))
    hits = [Hit(str(one), reverse("peer", args=[one.pk])) for one in _best(peers_visible_to(identity), words)]
    yield Found("Other sites", "topology-star-3", hits, reverse("peers") + asked)
    if can_invoke(identity, "/dms/user/list"):
        listed = reverse("people")
        hits = [Hit(one.username, listed) for one in _best(User.objects.all(), words, "username")]
        yield Found("People", "user", hits, listed)


def _best(rows: QuerySet[Row], words: str, field: str = "name") -> list[Row]:
    """Return the first rows with `words` in their name: the very name, then names that begin with it."""
    rank = Case(
        When(Q(**{f"{field}__iexact": words}), then=0),
        When(Q(**{f"{field}__istartswith": words}), then=1),
        default=2,
    )
    return list(rows.filter(**{f"{field}__icontains": words}).order_by(rank, field, "-pk")[: SHOWN + 1])
