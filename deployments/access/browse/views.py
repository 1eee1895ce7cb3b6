"""The page of files: a folder with its entries, or a file with what can be shown of it."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlencode

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.shortcuts import get_object_or_404, render
from django.urls import reverse
from django.views.decorators.csrf import ensure_csrf_cookie
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.access.browse.services import Browsed
from deployments.rules.browsing import SHOWN_BYTES, path_checked, picture, table, text
from deployments.storage.volume.selectors import FILES, demand_on_volume, volumes_visible_to
from node.pages.requests import flash_refusals, require_page_capabilities

AT_ONCE = 500


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
@ensure_csrf_cookie
def volume_files(request: HttpRequest, pk: int) -> HttpResponse:
    """Show the files of a volume, and change them."""
    require_page_capabilities(request, FILES)
    identity = get_caller_identity(request)
    volume = get_object_or_404(volumes_visible_to(identity), pk=pk)
    demand_on_volume(identity, volume, FILES)
    place = Browsed(volume=volume, identity=identity, source="web", remote_addr=get_caller_address(request))
    return files_page(
        request,
        place,
        "deployments/volume_files.html",
        post_to=request.path,
        title=volume.name,
        above_url=reverse("volume", args=[volume.pk]),
        content=f"/api/v1/volumes/{volume.pk}/files/content/",
        upload_to=f"/api/v1{FILES}",
        ticket={"Name": volume.name, "ID": volume.pk},
        changes=True,
    )


def files_page(request: HttpRequest, place: Browsed, template: str, **context: Any) -> HttpResponse:
    """Show the folder or file that the request names in a place. A POST changes the folder."""
    path = "/" + path_checked(request.GET.get("path", "/")).strip("/")
    if request.method == "POST":
        return _changed(request, place, path)
    page = int(number) if (number := request.GET.get("page", "1")).isdecimal() and len(number) < 7 else 1
    try:
        found = place.do("look", path, max(0, page - 1) * AT_ONCE, AT_ONCE)
    except Refusal as refusal:
        status, found = refusal.status, {"type": "", "refusal": refusal}
    else:
        status = 200
    steps = [step for step in path.split("/") if step]
    context |= {
        "found": found,
        "path": path,
        "name": steps[-1] if steps else "",
        "steps": [(step, "/" + "/".join(steps[: number + 1])) for number, step in enumerate(steps)],
        "here": content_address(context["content"], path),
    }
    if found["type"] == "folder":
        base = "" if path == "/" else path
        context["entries"] = [_entry(one, base, context["content"]) for one in found["entries"]]
        context["page"] = Paginator(range(found["total"]), AT_ONCE).get_page(page)
    elif found["type"] == "file":
        context |= _preview(place, path, found["size"])
    response = render(request, template, context, status=status)
    response.headers["Cache-Control"] = "no-store"
    return response


def content_address(content: str, path: str, **more: str) -> str:
    """Return the address from which a browser gets a file."""
    return f"{content}?{urlencode({'path': path} | more)}"


def _entry(one: dict[str, Any], base: str, content: str) -> dict[str, Any]:
    path = f"{base}/{one['name']}"
    named = one.get("exact", True)
    return one | {
        "path": path if named else "",
        "content": content_address(content, path) if named and one["type"] != "other" else "",
        # Images whose files have no time say that they are of 1970.
        "at": datetime.fromtimestamp(one["changed"], UTC) if one["changed"] > 0 else None,
    }


def _preview(place: Browsed, path: str, size: int) -> dict[str, Any]:
    """Return what a page shows of a file: a picture, a table or a text."""
    _, chunks = place.begin("read", path, 0, SHOWN_BYTES)
    begin = b"".join(chunks)
    if picture(begin):
        return {"picture": True}
    told = text(begin, whole=len(begin) == size)
    if told is None:
        return {}
    return {"table": table(told, path), "text": told, "cut": len(begin) < size}


def _changed(request: HttpRequest, place: Browsed, path: str) -> HttpResponse:
    """Delete an entry of the folder, or make a folder in it."""
    act, name = request.POST.get("act", ""), request.POST.get("name", "")
    with flash_refusals(request):
        if act not in ("delete", "folder") or name in ("", ".", "..") or "/" in name:
            raise Refusal("invalid_request", f"{name[:80]!r} cannot be the name of a file here")
        place.do(act, f"{path}/{name}")
        messages.info(request, f"{name} is deleted." if act == "delete" else f"The folder {name} is there.")
    return HttpResponseRedirect(f"{request.path}?{urlencode({'path': path})}")
