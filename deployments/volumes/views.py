"""Pages of volumes: the list and each volume, their creation and filling, their deletion, and whose they are."""

import json
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Sum
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.utils.html import format_html
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Team
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.text.placeholders import escape_request_placeholders
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.pages.form.page import NEW
from deployments.rules.consent import CONSENT_NEEDED
from deployments.transfers.services import explain_copy_blocker
from deployments.volumes.forms import DownloadForm, NewVolumeForm, TargetVolumeForm
from deployments.volumes.selectors import (
    FILES,
    collect_volume_references,
    find_volume_refusal,
    list_mountable_volumes,
    list_volume_mounts,
    load_disk_quota,
    map_stopped_deployments,
    volumes_visible_to,
)
from node.actors import invocation
from node.backups.selectors import can_manage_volume_backups
from node.models import Volume
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import paginate_stored_rows
from node.profile.rules.money import ABOVE_LIMIT

LIST = "/dms/node/volume/list"
INFO = "/dms/node/volume/info"
DELETE = "/dms/node/volume/delete"
ASSIGN = "/dms/node/volume/assign"
PUBLISH = "/dms/node/volume/dataset/publish"
DEPLOY = "/dms/node/deployment/new"
SORTS = {
    "name": "name",
    "owner": "owner__name",
    "node": "node__name",
    "size": "used_bytes",
    "used": "mounted_at",
}
COLUMNS = (
    ("name", "Volume"),
    ("owner", "Owner"),
    ("node", "Machine"),
    ("size", "Size"),
    ("used", "Last mounted"),
)

CREATE: Final = "/dms/node/volume/create"


@require_safe
@login_required
def volume_list(request: HttpRequest) -> HttpResponse:
    """Show the volumes that the person may see, with their owners' quotas."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    volumes, shows_internal = volumes_visible_to(identity), "internal" in request.GET
    # Internal volumes count for the quota, so the page still accounts for their size.
    internal_bytes = volumes.filter(name__in=MANAGED_VOLUMES).aggregate(total=Sum("used_bytes"))["total"]
    listing = paginate_stored_rows(
        volumes if shows_internal else volumes.exclude(name__in=MANAGED_VOLUMES),
        request.GET.dict(),
        fields=("name", "owner__name", "node__name"),
        sorts=SORTS,
        default_sort="-size",
    )
    rows = list(listing.page.object_list)
    users = collect_volume_references(rows, identity)
    quotas = {owner: load_disk_quota(owner) for owner in {row.owner for row in rows}}
    context = {
        "listing": listing,
        "rows": [(row, users[row.pk], quotas[row.owner]) for row in rows],
        "columns": COLUMNS,
        "internal_bytes": internal_bytes,
        "shows_internal": shows_internal,
    }
    return render(request, "volumes/list.html", context)


@require_safe
@login_required
def volume_detail(request: HttpRequest, pk: int) -> HttpResponse:
    """Show one volume."""
    require_page_capabilities(request, INFO)
    identity = get_caller_identity(request)
    volume = get_object_or_404(volumes_visible_to(identity), pk=pk)
    decides = can_see_all_deployments(identity) and invocation.can_invoke(identity, ASSIGN)
    users = collect_volume_references([volume], identity)[volume.pk]
    context = {
        "volume": volume,
        "users": users,
        "belongs_to_stopped": bool(map_stopped_deployments([volume])[volume.pk]),
        "mounts": list_volume_mounts(volume, users.allocations),
        "quota": load_disk_quota(volume.owner),
        "may_delete": invocation.can_invoke(identity, DELETE) and (decides or not volume.disputed),
        "may_files": find_volume_refusal(identity, volume.pk) is None
        and not (volume.missing_at or volume.incoming_at),
        "internal": volume.name in MANAGED_VOLUMES,
        "may_mount": invocation.can_invoke(identity, DEPLOY)
        and list_mountable_volumes(identity).filter(pk=pk).exists(),
        "own": can_manage_volume_backups(identity, volume),
        "backup": volume.snapshots.first(),
        "people": _list_possible_owners(volume) if decides and volume.node.site else (),
    }
    if (
        volume.owner_id == identity.pk
        and invocation.can_invoke(identity, PUBLISH)
        and not explain_copy_blocker(volume)
    ):
        dataset = identity.datasets.filter(name=volume.name).first()
        teams = sorted(
            map(str, Team.objects.filter(pk__in=list_team_ids(identity)).select_related("organisation"))
        )
        context |= {
            "may_publish": True,
            "teams": teams,
            "dataset": dataset,
            "dataset_team": str(dataset and dataset.team),
        }
    return render(request, "volumes/detail.html", context)


@require_POST
@login_required
def volume_delete(request: HttpRequest, pk: int) -> HttpResponse:
    """Delete a volume with its files."""
    volume = get_object_or_404(volumes_visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        payload = {"Name": volume.name, "ID": volume.pk, "Force": "force" in request.POST}
        if invoke_as_user(request, DELETE, payload).get("KeepsResults"):
            messages.info(request, "The unused uploads are deleted. Results stay until their job is deleted.")
        else:
            messages.info(
                request, f"The volume {volume.name} is deleted. Its space will be free in a moment."
            )
        return redirect("volumes")
    return redirect("volume", pk=pk)


@require_POST
@login_required
def volume_assign(request: HttpRequest, pk: int) -> HttpResponse:
    """Say whose volume on another site this is."""
    volume = get_object_or_404(volumes_visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        payload = {"Name": volume.name, "ID": volume.pk, "To": request.POST.get("to", "")}
        response = invoke_as_user(request, ASSIGN, payload | {"As": request.POST.get("name") or volume.name})
        messages.info(request, f"The volume {response['Name']} belongs to {response['OwnerName']} now.")
        pk = response["ID"]
    return redirect("volume", pk=pk)


def _list_possible_owners(volume: Volume) -> list[Identity]:
    """Return the people between whom an administrator chooses: those who used the volume, or all if nobody is known."""
    if volume.disputed:
        used = Identity.objects.filter(volumes__node=volume.node, volumes__stored_as=volume.stored_as)
        return list(used.order_by("name"))
    return [] if volume.owner else list(Identity.objects.filter(kind=Identity.Kind.USER).order_by("name"))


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
