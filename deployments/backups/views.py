"""Pages of the backups of volumes: all of them, those of one volume, and one with its files and its restore."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import PurePosixPath
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.db.models import Q, QuerySet
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.backups.behaviors import CHOOSE, FILES, LIST, RESTORE, SAVE, build_backup_state
from deployments.backups.selectors import build_snapshot_filter, snapshots_visible_to
from deployments.backups.services import normalize_snapshot_path
from deployments.rules.states import TRANSFER_OPEN
from deployments.transfers.progress import list_writing_deployments
from deployments.transfers.selectors import transfers_visible_to
from deployments.transfers.services import find_volume_on_node
from deployments.volumes.selectors import volumes_visible_to
from node.backups.models import Snapshot
from node.backups.selectors import can_manage_volume_backups, find_backup_repository
from node.models import Node, Volume
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import paginate_stored_rows

SORTS: Final = {
    "made": "created_at",
    "name": "name",
    "owner": "owner__name",
    "node": "node__name",
    "size": "size_bytes",
}
COLUMNS: Final = (
    ("made", "Made"),
    ("name", "Volume"),
    ("owner", "Owner"),
    ("node", "Machine"),
    ("size", "Size"),
)
RESTORES_SHOWN: Final = 5
FILES_SHOWN: Final = 200


@dataclass(frozen=True, slots=True)
class BackupFileEntry:
    """A file or folder of a backup, as its page shows it."""

    path: PurePosixPath
    type: str
    size_bytes: int
    modified_at: datetime


@require_safe
@login_required
def backup_list(request: HttpRequest, pk: int | None = None) -> HttpResponse:
    """Show the backups of one volume, or all that the person may see, with the last restores."""
    require_page_capabilities(request, LIST)
    identity, volume = (
        get_caller_identity(request),
        _get_volume_or_404(request, pk) if pk is not None else None,
    )
    rows = snapshots_visible_to(identity)
    recent = Q(state__in=TRANSFER_OPEN) | Q(changed_at__gt=timezone.now() - timedelta(days=1))
    restores = transfers_visible_to(identity).exclude(snapshot="").filter(recent).order_by("-pk")
    if volume:
        rows = rows.filter(build_snapshot_filter(volume))
        restores = restores.filter(snapshot__in=rows.values("restic_id"))
    fields = ("name", "owner__name", "node__name")
    context = {
        "volume": volume,
        "state": build_backup_state(volume) if volume else None,
        "set_up": find_backup_repository() is not None,
        "listing": paginate_stored_rows(
            rows, request.GET.dict(), fields=fields, sorts=SORTS, default_sort="-made"
        ),
        "columns": COLUMNS,
        "restores": restores[:RESTORES_SHOWN],
    }
    return render(request, "backups/list.html", context)


@require_POST
@login_required
def backup_ask(request: HttpRequest, pk: int) -> HttpResponse:
    """Back a volume up now, or say whether the site's backups leave it out."""
    volume = _get_volume_or_404(request, pk)
    named = {"Name": volume.name, "ID": volume.pk}
    with flash_refusals(request):
        if "left_out" in request.POST:
            invoke_as_user(request, CHOOSE, named | {"LeftOut": request.POST["left_out"] == "yes"})
        else:
            invoke_as_user(request, SAVE, named)
    return redirect("volume-backups", pk=pk)


@require_safe
@login_required
def backup_detail(request: HttpRequest, number: int) -> HttpResponse:
    """Show a backup with one of its folders, and the forms that restore it."""
    require_page_capabilities(request, FILES)
    snapshot = _get_snapshot_or_404(request, number)
    current_volume = _find_current_volume(snapshot)
    offset_param = request.GET.get("from", "")
    offset = int(offset_param) if offset_param.isdecimal() and len(offset_param) < 10 else 0  # noqa: PLR2004
    path, names, total, error = PurePosixPath("/"), [], 0, ""
    try:
        path = PurePosixPath(normalize_snapshot_path(request.GET.get("path", "/")))
        response = invoke_as_user(
            request, FILES, {"Backup": number, "Path": str(path), "Offset": offset, "Limit": FILES_SHOWN}
        )
        total = response["Total"]
        names = [
            BackupFileEntry(
                PurePosixPath(entry["Path"]),
                entry["Type"],
                entry["SizeBytes"],
                datetime.fromisoformat(entry["ModifiedAt"]),
            )
            for entry in response["Files"]
        ]
    except Refusal as refusal:
        error = refusal.detail_with_hint
    context = {
        "snapshot": snapshot,
        "volume": current_volume,
        "writers": list_writing_deployments(current_volume)
        if current_volume and not current_volume.missing_at
        else [],
        "machines": _list_machines() if snapshot.node is None or snapshot.node.left_at else (),
        "path": path,
        "above": list(reversed(path.parents)),
        "names": names,
        "following": offset + FILES_SHOWN if offset + FILES_SHOWN < total else 0,
        "fault": error,
        "chosen": next((entry for entry in names if entry.path.name == request.GET.get("file")), None),
        "first": offset,
    }
    return render(request, "backups/detail.html", context)


@require_POST
@login_required
def backup_restore(request: HttpRequest, number: int) -> HttpResponse:
    """Begin to restore a backup, or one of its files."""
    current_volume, form = _find_current_volume(_get_snapshot_or_404(request, number)), request.POST
    replace = form.get("how") == "replace"
    fields = {"To": form.get("to"), "File": form.get("file")}
    if not replace:
        fields |= {"As": form.get("name"), "FileAs": form.get("file_as")}
    with flash_refusals(request):
        payload = {key: value for key, value in fields.items() if value}
        invoke_as_user(request, RESTORE, {"Backup": number, "Replace": replace, **payload})
        messages.info(request, "The restore has begun. You need not wait here.")
        return redirect(
            reverse("volume-backups", args=[current_volume.pk])
            if current_volume
            else reverse("volumes-backups")
        )
    return redirect("volume-backup", number=number)


def _get_volume_or_404(request: HttpRequest, pk: int) -> Volume:
    identity = get_caller_identity(request)
    volume = get_object_or_404(volumes_visible_to(identity), pk=pk)
    if not can_manage_volume_backups(identity, volume):
        raise Http404
    return volume


def _get_snapshot_or_404(request: HttpRequest, number: int) -> Snapshot:
    return get_object_or_404(snapshots_visible_to(get_caller_identity(request)), pk=number)


def _find_current_volume(snapshot: Snapshot) -> Volume | None:
    """Return the volume that has the place of a snapshot now."""
    return (
        find_volume_on_node(snapshot.node, snapshot.owner, snapshot.name)
        if snapshot.node and snapshot.owner
        else None
    )


def _list_machines() -> QuerySet[Node]:
    return Node.objects.filter(left_at=None).order_by("created_at")
