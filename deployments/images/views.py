"""Pages of container images: the list, a pull in advance, and the deletion of an image."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from deployments.images.selectors import collect_image_references, images_visible_to
from deployments.models import VmImage
from node.actors import invocation
from node.models import Node
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import paginate_stored_rows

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
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    rows, site_only = images_visible_to(identity), request.GET.get("whose") == "site"
    listing = paginate_stored_rows(
        rows.filter(Q(brought=True) | Q(image_id="")) if site_only else rows,
        request.GET.dict(),
        fields=("label", "owner__name", "node__name"),
        sorts=SORTS,
        default_sort="-size",
    )
    shown = list(listing.page.object_list)
    users = collect_image_references(shown, identity)
    context = {
        "listing": listing,
        "whose": site_only,
        "rows": [(row, users[row.pk]) for row in shown],
        "columns": COLUMNS,
        "nodes": Node.objects.filter(left_at=None).order_by("created_at"),
        "may_pull": invocation.can_invoke(identity, PULL),
        "may_delete": invocation.can_invoke(identity, DELETE),
        "vm_images": VmImage.objects.select_related("owner"),
        "may_add_disk": invocation.can_invoke(identity, "/dms/node/vm/image/add"),
    }
    return render(request, "images/list.html", context)


@require_POST
@login_required
def image_pull(request: HttpRequest) -> HttpResponse:
    """Pull an image in advance."""
    with flash_refusals(request):
        payload = {"Name": request.POST.get("name", ""), "Node": request.POST.get("node", "")}
        response = invoke_as_user(request, PULL, payload)
        messages.info(request, f"{response['Node']} pulls {response['Name']}. The list shows the progress.")
    return redirect("images")


@require_POST
@login_required
def image_delete(request: HttpRequest, pk: int) -> HttpResponse:
    """Delete an image, or cancel its pull."""
    image = get_object_or_404(images_visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        name = image.wanted or image.image_id
        invoke_as_user(request, DELETE, {"Name": name, "Node": image.node.name})
        messages.info(request, f"The image {image} is deleted. Its space will be free in a moment.")
    return redirect("images")
