"""Pages of container images: the list, a pull in advance, and the deletion of an image."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from deployments.models import VmImage
from deployments.storage.image.selectors import images_visible_to, users_of
from node.actors import invocation
from node.models import Node
from node.pages.requests import demand, invoke, refusals_told
from node.pages.stored import stored_page

LIST = "/dms/node/image/list"
PULL = "/dms/node/image/pull"
DELETE = "/dms/node/image/delete"
SORTS = {
    "name": "label",
    "owner": "owner__name",
    "node": "node__name",
    "size": "size_bytes",
    "used": "used_at",
}
COLUMNS = (
    ("name", "Image"),
    ("owner", "Brought by"),
    ("node", "Machine"),
    ("size", "Size"),
    ("used", "Last use"),
)


@require_safe
@login_required
def image_list(request: HttpRequest) -> HttpResponse:
    """Show the images that the person may see, and what uses them."""
    demand(request, LIST)
    identity = get_caller_identity(request)
    rows, whose = images_visible_to(identity), request.GET.get("whose") == "site"
    listing = stored_page(
        rows.filter(Q(brought=True) | Q(image_id="")) if whose else rows,
        request.GET.dict(),
        fields=("label", "owner__name", "node__name"),
        sorts=SORTS,
        first="-size",
    )
    shown = list(listing.page.object_list)
    users = users_of(shown, identity)
    context = {
        "listing": listing,
        "whose": whose,
        "rows": [(row, users[row.pk]) for row in shown],
        "columns": COLUMNS,
        "nodes": Node.objects.filter(left_at=None).order_by("created_at"),
        "may_pull": invocation.may(identity, PULL),
        "may_delete": invocation.may(identity, DELETE),
        "vm_images": VmImage.objects.select_related("owner"),
        "may_add_disk": invocation.may(identity, "/dms/node/vm/image/add"),
    }
    return render(request, "deployments/images.html", context)


@require_POST
@login_required
def image_pull(request: HttpRequest) -> HttpResponse:
    """Pull an image in advance."""
    with refusals_told(request):
        asked = {"Name": request.POST.get("name", ""), "Node": request.POST.get("node", "")}
        answer = invoke(request, PULL, asked)
        messages.info(request, f"{answer['Node']} pulls {answer['Name']}. The list shows the progress.")
    return redirect("images")


@require_POST
@login_required
def image_delete(request: HttpRequest, pk: int) -> HttpResponse:
    """Delete an image, or cancel its pull."""
    image = get_object_or_404(images_visible_to(get_caller_identity(request)), pk=pk)
    with refusals_told(request):
        name = image.wanted or image.image_id
        invoke(request, DELETE, {"Name": name, "Node": image.node.name})
        messages.info(request, f"The image {image} is deleted. Its room will be free in a moment.")
    return redirect("images")
