"""The page of datasets, the forms that publish and withdraw a version, and the work that needs one."""

from collections import defaultdict
from contextlib import suppress

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.people.naming import format_name_for_viewer, format_qualified_name
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.datasets.behaviors import PATH, build_dataset_items
from deployments.datasets.selectors import iter_dataset_mounts, list_mountable_datasets, versions_visible_to
from deployments.models import DatasetVersion
from deployments.needs.checks import resolve_datasets
from deployments.needs.watch import WatchedWork, describe_work
from deployments.secrets.users import filter_visible_consumers
from deployments.versions.pending_work import list_pending_work, list_stopped_work
from deployments.volumes.selectors import volumes_visible_to
from node.actors import invocation
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import paginate_stored_rows

SORTS = {
    "name": "dataset__name",
    "owner": "dataset__owner__name",
    "size": "size_bytes",
    "created": "created_at",
}
COLUMNS = (("name", "Dataset"), ("owner", "Owner"), ("size", "Size"), ("created", "Published"))


@require_safe
@login_required
def dataset_list(request: HttpRequest) -> HttpResponse:
    """Show the versions that the person may mount."""
    require_page_capabilities(request, "/dms/node/volume/list/datasets")
    identity = get_caller_identity(request)
    listing = paginate_stored_rows(
        versions_visible_to(identity),
        request.GET.dict(),
        fields=("dataset__name", "dataset__owner__name"),
        sorts=SORTS,
        default_sort="-created",
    )
    rows = list(listing.page.object_list)
    may, of_all = invocation.can_invoke(identity, f"{PATH}/withdraw"), can_see_all_deployments(identity)
    withdraws = [may and (of_all or row.dataset.owner_id == identity.pk) for row in rows]
    users = describe_dataset_users(identity) if any(withdraws) else {}
    context = {
        "listing": listing,
        "rows": list(
            zip(
                build_dataset_items(rows),
                withdraws,
                _list_mount_names(identity, rows),
                [users.get(row.digest, []) for row in rows],
                strict=True,
            )
        ),
        "columns": COLUMNS,
    }
    return render(request, "datasets/list.html", context)


def _list_mount_names(viewer: Identity, versions: list[DatasetVersion]) -> list[str]:
    """Return the name by which the form mounts each version; empty where the viewer cannot deploy with it."""
    mountable = set[int]()
    if invocation.can_invoke(viewer, "/dms/node/deployment/new"):
        mountable.update(list_mountable_datasets(viewer).values_list("pk", flat=True))
    return [
        f"{format_name_for_viewer(viewer, version.dataset.owner, version.dataset.name)}@{version.number}"
        if version.dataset_id in mountable and version.state == DatasetVersion.State.READY
        else ""
        for version in versions
    ]


@require_POST
@login_required
def volume_publish(request: HttpRequest, pk: int) -> HttpResponse:
    """Publish a volume as the next version of a dataset."""
    volume, form = get_object_or_404(volumes_visible_to(get_caller_identity(request)), pk=pk), request.POST
    audience_choice = form.get("audience", "")
    audience = {
        "Site": audience_choice == "site",
        "Team": audience_choice if "/" in audience_choice else "",
        "LentMachines": "lent" in form,
    }
    with flash_refusals(request):
        payload = {"Name": volume.name, "ID": volume.pk, "As": form.get("name") or volume.name}
        invoke_as_user(request, f"{PATH}/publish", payload | audience)
        return redirect("datasets")
    return redirect("volume", pk=pk)


@require_POST
@login_required
def dataset_withdraw(request: HttpRequest, pk: int) -> HttpResponse:
    """Withdraw one version."""
    version = get_object_or_404(versions_visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        name = format_qualified_name(version.dataset.owner, version.dataset.name)
        invoke_as_user(request, f"{PATH}/withdraw", {"Name": name, "Version": version.number})
        messages.info(request, f"{version} is withdrawn. Its files are deleted once nothing mounts them.")
    return redirect("datasets")


def describe_dataset_users(viewer: Identity) -> dict[str, list[str]]:
    """Return the names of the work that the viewer may see, by the digest that its next start would mount."""
    digests = defaultdict[WatchedWork, set[str]](set)
    for work in (*list_pending_work(), *list_stopped_work()):
        with suppress(Refusal):  # it has lost a dataset already
            for mount in iter_dataset_mounts(resolve_datasets(work).allocations.values()):
                digests[work.by].add(mount.digest)
    names = defaultdict[str, list[str]](list)
    for user in filter_visible_consumers(viewer, list(digests)):
        for digest in digests[user]:
            names[digest].append(describe_work(user))
    return names
