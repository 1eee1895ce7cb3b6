"""Help: the contents of the manual, its search, its pages and their pictures."""

from __future__ import annotations

import mimetypes

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.cache import cache_control
from django.views.decorators.http import require_safe

from dmsweb.manual.contents import MOVED, attachments, chapter_of, chapters, sources
from dmsweb.manual.pages import page_of
from dmsweb.manual.search import search

HITS_SHOWN = 30
QUERY_MAX = 200


@require_safe
@login_required
def contents(request: HttpRequest) -> HttpResponse:
    """Show the table of contents, or what the search has found."""
    query = request.GET.get("words", "").strip()[:QUERY_MAX]
    hits = search((page_of(entry.name) for chapter in chapters() for entry in chapter.entries), query)
    context = {"chapters": chapters(), "words": query, "hits": hits[:HITS_SHOWN], "total": len(hits)}
    return render(request, "manual/contents.html", context)


@require_safe
@login_required
def page(request: HttpRequest, name: str) -> HttpResponse:
    """Show one page, beside its sections and the other pages of its chapter."""
    if name in MOVED:
        return redirect("help-page", MOVED[name], permanent=True)
    if name not in sources():
        raise Http404("the manual has no such page")
    return render(request, "manual/page.html", {"page": page_of(name), "chapter": chapter_of(name)})


@require_safe
@login_required
@cache_control(private=True, max_age=3600)
def attachment(request: HttpRequest, name: str) -> HttpResponse:
    """Answer with a picture or a document of the manual."""
    if name not in attachments():
        raise Http404("the manual has no such file")
    return HttpResponse(attachments()[name].read_bytes(), content_type=mimetypes.guess_type(name)[0])
