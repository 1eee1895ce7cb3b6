"""The pages "New volume", "Upload" and "Download from an address"."""

import json
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils.html import format_html
from django.views.decorators.http import require_http_methods

from capabilities.rules.refusal import Refusal
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.text.placeholders import escape_request_placeholders
from deployments.pages.form.page import NEW
from deployments.rules.consent import CONSENT_NEEDED
from deployments.volumes.forms import DownloadForm, NewVolumeForm, TargetVolumeForm
from deployments.volumes.selectors import FILES
from node.models import Volume
from node.pages.requests import require_page_capabilities
from node.profile.rules.money import ABOVE_LIMIT

CREATE: Final = "/dms/node/volume/create"


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def volume_new(request: HttpRequest) -> HttpResponse:
    """Create an empty volume."""
    require_page_capabilities(request, CREATE)
    form = NewVolumeForm(request)
    if not form.is_valid():
        return _render_form(request, "new", form)
    try:
        volume = _create_volume(request, form)
    except Refusal as refusal:
        return _render_form(request, "new", form, refusal)
    messages.success(
        request, f"The volume {volume.name} is ready. Upload files, or download them from an address."
    )
    return redirect("volume", pk=volume.pk)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def volume_upload(request: HttpRequest) -> HttpResponse:
    """Ask for a volume, create it if it is new, and continue on the page of its files."""
    require_page_capabilities(request, FILES)
    form = TargetVolumeForm(request)
    if not form.is_valid():
        return _render_form(request, "upload", form)
    try:
        volume = form.find_volume() or _create_volume(request, form)
    except Refusal as refusal:
        return _render_form(request, "upload", form, refusal)
    return redirect("volume-files", pk=volume.pk)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def volume_download(request: HttpRequest) -> HttpResponse:
    """Submit the task that downloads into a volume, and continue on the task's page."""
    require_page_capabilities(request, NEW)
    form = DownloadForm(request)
    if not form.is_valid():
        return _render_form(request, "download", form)
    try:
        volume = form.find_volume() or _create_volume(request, form)
        ensemble = escape_request_placeholders(form.build_download().build_ensemble(volume.node.peer_id))
        response = invoke_with_answers(
            request, NEW, {"Ensemble": json.dumps(ensemble, indent=2), "Queue": True}
        )
    except Refusal as refusal:
        return _render_form(request, "download", form, refusal)
    message = (
        'This task downloads into the volume <a class="alert-link" href="{}">{}</a>. You can leave this page.'
    )
    messages.info(request, format_html(message, reverse("volume", args=[volume.pk]), volume.name))
    return redirect("deployment", response["EnsembleID"])


def _create_volume(request: HttpRequest, form: TargetVolumeForm) -> Volume:
    payload = {"Name": form.cleaned_data["name"], "Node": form.cleaned_data.get("machine", "")}
    return Volume.objects.get(pk=invoke_with_answers(request, CREATE, payload)["ID"])


def _render_form(
    request: HttpRequest, page: str, form: TargetVolumeForm, refusal: Refusal | None = None
) -> HttpResponse:
    template = f"volumes/form_{page}.html"
    context: dict[str, object] = {"form": form}
    if refusal is None:
        return render(request, template, context, status=422 if form.errors else 200)
    if refusal.code == CONSENT_NEEDED:
        context["consent"] = refusal.members["consent"]
    elif refusal.code == ABOVE_LIMIT:
        context["question"] = refusal.detail
    elif refusal.code == "volume_exists":
        form.add_error("name", f"{refusal.detail}. Choose another name.")
    else:
        context["refusal"] = refusal
    return render(request, template, context, status=refusal.status)
