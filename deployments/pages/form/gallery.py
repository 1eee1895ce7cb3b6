"""The page with all templates, and their logos."""

from collections import Counter
from typing import Final

from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.http import require_safe

from deployments.app_templates.catalogue import LOGO_TYPES
from deployments.app_templates.folder import fetch_template_folder
from deployments.app_templates.library import (
    add_verdicts,
    find_logo_file,
    list_template_cards,
    search_template_cards,
)
from deployments.browse.responses import SANDBOX_CSP
from deployments.pages.form.page import ICONS

CARDS_A_PAGE: Final = 48


@require_safe
@login_required
def gallery(request: HttpRequest) -> HttpResponse:
    """Show the templates that match a search, by groups."""
    search, group = request.GET.get("q", "")[:200], request.GET.get("group", "")
    folder = fetch_template_folder()
    matches = search_template_cards(list_template_cards(folder), search)
    shown = [card for card in matches if card.is_in_group(group)]
    page = Paginator(shown, CARDS_A_PAGE).get_page(request.GET.get("page"))
    context = {
        "search": search,
        "group": group,
        "groups": sorted(Counter(card.category for card in matches).items()),
        "total": len(matches),
        "on": request.GET.get("on", ""),
        "page": page,
        "cards": [(card, ICONS.get(card.name, "box")) for card in add_verdicts(folder, list(page))],
    }
    return render(request, "deployments/gallery.html", context)


@require_safe
@login_required
def logo(request: HttpRequest, catalogue: str, name: str) -> HttpResponse:
    """Return a logo. An SVG can have scripts and links, so a browser may use it only as a picture."""
    if (file := find_logo_file(fetch_template_folder(), catalogue, name)) is None:
        raise Http404
    headers = {
        "Content-Security-Policy": f"{SANDBOX_CSP}; style-src 'unsafe-inline'; img-src data:",
        "Content-Disposition": "attachment",
        "X-Content-Type-Options": "nosniff",
        "Cache-Control": "private, max-age=86400",
    }
    return HttpResponse(file.read_bytes(), content_type=LOGO_TYPES[file.suffix], headers=headers)
