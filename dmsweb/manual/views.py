"""Help: the contents of the manual, its search, its pages and their pictures."""

import mimetypes

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.cache import cache_control
from django.views.decorators.http import require_safe

from dmsweb.manual.pages import (
    find_chapter,
    load_chapters,
    load_manual_page,
    map_attachments,
    map_page_sources,
    search_manual,
)

HITS_SHOWN = 30
QUERY_MAX = 200


@require_safe
@login_required
def contents(request: HttpRequest) -> HttpResponse:
    """Show the table of contents, or what the search has found."""
    query = request.GET.get("words", "").strip()[:QUERY_MAX]
    hits = search_manual(
        (load_manual_page(entry.name) for chapter in load_chapters() for entry in chapter.entries), query
    )
    context = {"chapters": load_chapters(), "words": query, "hits": hits[:HITS_SHOWN], "total": len(hits)}
    return render(request, "manual/contents.html", context)


@require_safe
@login_required
def page(request: HttpRequest, name: str) -> HttpResponse:
    """Show one page, beside its sections and the other pages of its chapter."""
    if name not in map_page_sources():
        raise Http404("the manual has no such page")
    return render(
        request, "manual/page.html", {"page": load_manual_page(name), "chapter": find_chapter(name)}
    )


@require_safe
@login_required
@cache_control(private=True, max_age=3600)
def attachment(request: HttpRequest, name: str) -> HttpResponse:
    """Answer with a picture or a document of the manual."""
    if name not in map_attachments():
        raise Http404("the manual has no such file")
    return HttpResponse(map_attachments()[name].read_bytes(), content_type=mimetypes.guess_type(name)[0])
