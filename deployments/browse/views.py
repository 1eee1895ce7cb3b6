"""The page of files: a folder with its entries, or a file with what can be shown of it."""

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
from deployments.browse.rules import (
    SHOWN_BYTES,
    decode_text_preview,
    detect_image_type,
    parse_table_preview,
    validate_file_path,
)
from deployments.browse.services import FileBrowser
from deployments.volumes.selectors import FILES, require_volume_permission, volumes_visible_to
from node.pages.requests import flash_refusals, require_page_capabilities

PAGE_ENTRIES = 500


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
@ensure_csrf_cookie
def volume_files(request: HttpRequest, pk: int) -> HttpResponse:
    """Show the files of a volume, and change them."""
    require_page_capabilities(request, FILES)
    identity = get_caller_identity(request)
    volume = get_object_or_404(volumes_visible_to(identity), pk=pk)
    require_volume_permission(identity, volume, FILES)
    browser = FileBrowser(
        volume=volume, identity=identity, source="web", remote_addr=get_caller_address(request)
    )
    return render_files_page(
        request,
        browser,
        "volumes/files.html",
        post_to=request.path,
        title=volume.name,
        above_url=reverse("volume", args=[volume.pk]),
        content=f"/api/v1/volumes/{volume.pk}/files/content/",
        upload_to=f"/api/v1{FILES}",
        ticket={"Name": volume.name, "ID": volume.pk},
        changes=True,
    )


def render_files_page(
    request: HttpRequest, browser: FileBrowser, template: str, **context: Any
) -> HttpResponse:
    """Show the folder or file that the request names in a place. A POST changes the folder."""
    path = "/" + validate_file_path(request.GET.get("path", "/")).strip("/")
    if request.method == "POST":
        return _apply_folder_change(request, browser, path)
    page = int(number) if (number := request.GET.get("page", "1")).isdecimal() and len(number) < 7 else 1
    try:
        file_info = browser.run_operation("look", path, max(0, page - 1) * PAGE_ENTRIES, PAGE_ENTRIES)
    except Refusal as refusal:
        status, file_info = refusal.status, {"type": "", "refusal": refusal}
    else:
        status = 200
    if file_info.get("notice"):  # a copy can only be read
        context["changes"] = False
    steps = [step for step in path.split("/") if step]
    context |= {
        "found": file_info,
        "path": path,
        "name": steps[-1] if steps else "",
        "steps": [(step, "/" + "/".join(steps[: number + 1])) for number, step in enumerate(steps)],
        "here": build_content_url(context["content"], path),
    }
    if file_info["type"] == "folder":
        base = "" if path == "/" else path
        context["entries"] = [
            _build_entry_context(entry, base, context["content"]) for entry in file_info["entries"]
        ]
        context["page"] = Paginator(range(file_info["total"]), PAGE_ENTRIES).get_page(page)
    elif file_info["type"] == "file":
        context |= _build_preview(browser, path, file_info["size"])
    response = render(request, template, context, status=status)
    response.headers["Cache-Control"] = "no-store"
    return response


def build_content_url(content: str, path: str, **more: str) -> str:
    """Return the address from which a browser gets a file."""
    return f"{content}?{urlencode({'path': path} | more)}"


def _build_entry_context(entry: dict[str, Any], base: str, content: str) -> dict[str, Any]:
    path = f"{base}/{entry['name']}"
    named = entry.get("exact", True)
    return entry | {
        "path": path if named else "",
        "content": build_content_url(content, path) if named and entry["type"] != "other" else "",
        # Images whose files have no time say that they are of 1970.
        "at": datetime.fromtimestamp(entry["changed"], UTC) if entry["changed"] > 0 else None,
    }


def _build_preview(browser: FileBrowser, path: str, size: int) -> dict[str, Any]:
    """Return what a page shows of a file: a picture, a table or a text."""
    _, chunks = browser.start_operation("read", path, 0, SHOWN_BYTES)
    head = b"".join(chunks)
    if detect_image_type(head):
        return {"picture": True}
    decoded = decode_text_preview(head, whole=len(head) == size)
    if decoded is None:
        return {}
    return {"table": parse_table_preview(decoded, path), "text": decoded, "cut": len(head) < size}


def _apply_folder_change(request: HttpRequest, browser: FileBrowser, path: str) -> HttpResponse:
    """Delete an entry of the folder, or make a folder in it."""
    act, name = request.POST.get("act", ""), request.POST.get("name", "")
    with flash_refusals(request):
        if act not in ("delete", "folder") or name in ("", ".", "..") or "/" in name:
            raise Refusal("invalid_request", f"{name[:80]!r} cannot be the name of a file here")
        browser.run_operation(act, f"{path}/{name}")
        messages.info(request, f"{name} is deleted." if act == "delete" else f"The folder {name} is there.")
    return HttpResponseRedirect(f"{request.path}?{urlencode({'path': path})}")
