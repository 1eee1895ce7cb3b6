"""The page of the site's backups."""

from http import HTTPStatus
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils.text import capfirst
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods

from capabilities.rules.refusal import Refusal
from node.backups.behaviors import PROVE, REMOVE, START, STATUS
from node.backups.forms import BackupForm
from node.backups.messages import BackupStatusResponse
from node.backups.selectors import SET
from node.pages.requests import (
    flash_refusals,
    invoke_as_user,
    invoke_as_user_typed,
    require_page_capabilities,
)
from node.selectors import host_node

BUTTONS: Final = {
    "start": (START, "The backup begins."),
    "prove": (PROVE, "The restore test begins."),
    "remove": (REMOVE, "The site makes no more backups. The repository keeps its files."),
}


@never_cache
@login_required
@sensitive_post_parameters("key", "secret_key", "ssh_key")
@require_http_methods(["GET", "HEAD", "POST"])
def backups(request: HttpRequest) -> HttpResponse:
    """Show the last backup and the last proof. A POST presses a button, or saves the settings."""
    require_page_capabilities(request, STATUS)
    if button := BUTTONS.get(request.POST.get("do", "")):
        require_page_capabilities(request, button[0])
        with flash_refusals(request):
            _warn_of_abandoned_backups(request, invoke_as_user(request, button[0], {}).get("LeftBehind", ""))
            messages.success(request, button[1])
        return redirect("backups")
    backup_status = _fetch_status(request)
    if request.method != "POST":
        return _render_page(request, backup_status, BackupForm(backup_status.settings))
    require_page_capabilities(request, SET)
    form = BackupForm(backup_status.settings, request.POST)
    if form.is_valid():
        try:
            response = invoke_as_user(request, SET, form.payload())
        except Refusal as refusal:
            form.add_refusal_errors(refusal)
        else:
            _warn_of_abandoned_backups(request, response["LeftBehind"])
            if key := response["Password"]:  # no redirect, because the session must not hold the key
                return render(request, "backups/site_key.html", {"key": key, "shown": _fetch_status(request)})
            messages.success(request, "The settings of the backups are saved.")
            return redirect("backups")
    return _render_page(request, backup_status, form)


def _warn_of_abandoned_backups(request: HttpRequest, left_behind: str) -> None:
    if left_behind:
        messages.warning(request, f"{capfirst(left_behind)}.")


def _fetch_status(request: HttpRequest) -> BackupStatusResponse:
    response = invoke_as_user_typed(request, STATUS, {})
    assert isinstance(response, BackupStatusResponse)
    return response


def _render_page(request: HttpRequest, backup_status: BackupStatusResponse, form: BackupForm) -> HttpResponse:
    status = HTTPStatus.UNPROCESSABLE_ENTITY if form.errors else HTTPStatus.OK
    context = {"shown": backup_status, "form": form, "node": host_node()}
    return render(request, "backups/site_page.html", context, status=status)
