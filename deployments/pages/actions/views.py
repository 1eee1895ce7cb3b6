"""Stops or deletes the selected rows of a list after one confirmation."""

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.template.loader import render_to_string
from django.urls import path, reverse
from django.views.decorators.http import require_POST

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.pages.actions.selection import DELETE, STOP, ListAction, SelectedWork, load_selection
from deployments.views import LIST
from node.actors import invocation
from node.pages.requests import require_page_capabilities

SELECTION_MAX: Final = 200


@require_POST
@login_required
def act_on_selection(request: HttpRequest, action: ListAction) -> HttpResponse:
    """Ask for confirmation, or act on the ids that it has named. The query is that of the list to return to."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    list_url = reverse("overview") if "home" in request.GET else reverse("deployments", query=request.GET)
    keys = sorted({key for key in request.POST.getlist("id") if key.isalnum()})
    if not 0 < len(keys) <= SELECTION_MAX:
        messages.error(request, f"Select 1 to {SELECTION_MAX} deployments.")
        return redirect(list_url)
    selection = load_selection(identity, action, keys)
    missing = len(keys) - len(selection)
    targets = [selected for selected in selection if not selected.refusal]
    refused = [selected for selected in selection if selected.refusal]
    warnings = action.list_warnings(identity, {target.work.pk for target in targets}) if targets else []
    # A loss that the confirmation did not name needs another one. Digests survive a browser's changes to line breaks.
    digests = {hashlib.sha256(warning.encode()).hexdigest() for warning in warnings}
    confirmed = "confirmed" in request.POST
    if targets and not (confirmed and digests <= set(request.POST["confirmed"].split())):
        context = {
            "list_action": action,
            "targets": targets,
            "refused": refused,
            "missing": missing,
            "warnings": warnings,
            "digests": sorted(digests),
            "asks_again": confirmed,
            "list_url": list_url,
        }
        return render(request, "deployments/actions/confirm.html", context)
    refused += _perform_action(request, action, targets)
    if refused or missing:
        report = {"list_action": action, "refused": refused, "missing": missing}
        messages.warning(request, render_to_string("deployments/actions/refused.html", report))
    return redirect(list_url)


def _perform_action(
    request: HttpRequest, action: ListAction, targets: Sequence[SelectedWork]
) -> list[SelectedWork]:
    """Invoke the behavior for each target, report the successes, and return the targets that were refused."""
    succeeded, refused = [], []
    for target in targets:
        try:
            # `invoke_as_user` would repeat the warnings that the person has just confirmed.
            invocation.invoke(
                identity=get_caller_identity(request),
                path=action.get_path(target.work),
                payload={"ID": target.work.pk},
                source="web",
                remote_addr=get_caller_address(request),
            )
        except Refusal as refusal:
            refused.append(replace(target, refusal=refusal.detail_with_hint))
        else:
            succeeded.append(target.work.name)
    if succeeded:
        messages.info(request, f"{action.success_label}: {', '.join(succeeded)}.")
    return refused


ROUTES: Final = (
    path("stop/", act_on_selection, {"action": STOP}, name="deployments-stop"),
    path("delete/", act_on_selection, {"action": DELETE}, name="deployments-delete"),
)
