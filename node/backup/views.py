"""The page of the site's backups."""

from __future__ import annotations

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
from node.backup.behaviors import PROVE, REMOVE, START, STATUS
from node.backup.forms import BackupForm
from node.backup.messages import BackupStatusResponse
from node.backup.selectors import SET
from node.pages.requests import demand, invoke, refusals_told, response_of
from node.selectors import host_node

BUTTONS: Final = {
    "start": (START, "The backup begins."),
    "prove": (PROVE, "The proof begins."),
    "remove": (REMOVE, "The site makes no more backups. The repository keeps its files."),
}


@never_cache
@login_required
@sensitive_post_parameters("key", "secret_key", "ssh_key")
@require_http_methods(["GET", "HEAD", "POST"])
def backups(request: HttpRequest) -> HttpResponse:
    """Show the last backup and the last proof. A POST presses a button, or saves the settings."""
    demand(request, STATUS)
    if button := BUTTONS.get(request.POST.get("do", "")):
        demand(request, button[0])
        with refusals_told(request):
            _warn(request, invoke(request, button[0], {}).get("LeftBehind", ""))
            messages.success(request, button[1])
        return redirect("backups")
    shown = _status(request)
    if request.method != "POST":
        return _page(request, shown, BackupForm(shown.settings))
    demand(request, SET)
    form = BackupForm(shown.settings, request.POST)
    if form.is_valid():
        try:
            answer = invoke(request, SET, form.payload())
        except Refusal as refusal:
            form.refuse(refusal)
        else:
            _warn(request, answer["LeftBehind"])
            if key := answer["Password"]:  # no redirect, because the session must not hold the key
                return render(request, "backup/key.html", {"key": key, "shown": _status(request)})
            messages.success(request, "The settings of the backups are saved.")
            return redirect("backups")
    return _page(request, shown, form)


def _warn(request: HttpRequest, left_behind: str) -> None:
    if left_behind:
        messages.warning(request, f"{capfirst(left_behind)}.")


def _status(request: HttpRequest) -> BackupStatusResponse:
    answer = response_of(request, STATUS, {})
    assert isinstance(answer, BackupStatusResponse)
    return answer


def _page(request: HttpRequest, shown: BackupStatusResponse, form: BackupForm) -> HttpResponse:
    status = HTTPStatus.UNPROCESSABLE_ENTITY if form.errors else HTTPStatus.OK
    context = {"shown": shown, "form": form, "node": host_node()}
    return render(request, "backup/page.html", context, status=status)
