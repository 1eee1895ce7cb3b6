"""The page that cleans up after a guest."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from deployments.guests.behaviors import CLEAN
from deployments.guests.leftovers import describe_leftovers
from deployments.lending.disk import list_site_disks
from deployments.lending.guests import require_former_guest
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def clean_up_after_guest(request: HttpRequest, did: str) -> HttpResponse:
    """Name what a former guest has left. A POST removes it."""
    require_page_capabilities(request, CLEAN)
    with flash_refusals(request):
        guest = require_former_guest(did)
        if request.method != "POST":
            disk = next((disk for disk in list_site_disks() if disk.did == guest.did), None)
            context = {"leftovers": describe_leftovers(guest), "disk": disk}
            return render(request, "lending/clean.html", context)
        invoke_as_user(request, CLEAN, {"Site": guest.did})
        messages.success(request, f"The files of {guest} are being removed.")
    return redirect("lending")
