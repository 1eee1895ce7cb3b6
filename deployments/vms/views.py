"""Forms about the disk images of virtual machines: add one from the web, and delete one."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.views.decorators.http import require_POST

from deployments.models import VmImage
from node.pages.requests import flash_refusals, invoke_as_user

ADD = "/dms/node/vm/image/add"
DELETE = "/dms/node/vm/image/delete"


@require_POST
@login_required
def vm_image_add(request: HttpRequest) -> HttpResponse:
    """Keep an image from the web under a name."""
    with flash_refusals(request):
        form_fields = {"Name": "name", "URL": "url", "Checksum": "checksum"}
        response = invoke_as_user(
            request, ADD, {key: request.POST.get(field, "").strip() for key, field in form_fields.items()}
        )
        messages.info(request, f"The site downloads {response['Name']}. The list shows the progress.")
    return redirect("images")


@require_POST
@login_required
def vm_image_delete(request: HttpRequest, pk: int) -> HttpResponse:
    """Delete the name of an image."""
    row = get_object_or_404(VmImage, pk=pk)
    with flash_refusals(request):
        invoke_as_user(request, DELETE, {"Name": row.full_name})
        messages.info(request, f"The disk image {row} is deleted.")
    return redirect("images")
