"""Behaviors of datasets: publish a volume, list versions, change who may mount them, and withdraw them."""

from datetime import datetime

from django.db import transaction
from pydantic import Field

from capabilities.people.naming import require_owner_in_name
from capabilities.people.services import get_visible_team
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments
from deployments.datasets import services
from deployments.datasets.selectors import (
    datasets_visible_to,
    resolve_dataset_name,
    versions_visible_to,
)
from deployments.formats.entries import DIGEST
from deployments.models import Dataset, DatasetCopy, DatasetVersion
from deployments.remote.allocation_messages import Done
from deployments.volumes.behaviors import resolve_requested_volume
from deployments.volumes.messages import NAME_PATTERN, VolumeInfoRequest
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message

PATH = "/dms/node/volume/dataset"


class Audience(Message):
    """The people and machines of a dataset. A missing member stays; a new dataset is for its owner on this site."""

    team: str | None = Field(
        None, alias="Team", max_length=130, description="ORGANISATION/TEAM; empty: none."
    )
    for_site: bool | None = Field(None, alias="Site", description="Everybody of this site.")
    lent_machines: bool | None = Field(
        None, alias="LentMachines", description="It may go to other sites, whose owners can read it."
    )


class PublishRequest(VolumeInfoRequest, Audience):
    """One of the caller's volumes, and the dataset whose next version it becomes."""

    new_name: str | None = Field(
        None, alias="As", pattern=NAME_PATTERN, description="Default: the volume's name."
    )


class DatasetRequest(Message):
    """A dataset."""

    name: str = Field(alias="Name", min_length=1, max_length=300, description="Its name, or OWNER/NAME.")


class AudienceRequest(DatasetRequest, Audience):
    """A dataset, and who may mount it from now on."""


class WithdrawRequest(DatasetRequest):
    """A dataset, or one of its versions."""

    number: int | None = Field(None, alias="Version", ge=1, lt=2**31, description="Default: all.")


class DatasetItem(Message):
    """A version of a dataset."""

    id: int = Field(alias="ID")
    name: str = Field(alias="Name")
    number: int = Field(alias="Version")
    owner: str = Field(alias="OwnerName")
    state: DatasetVersion.State = Field(alias="State")
    note: str = Field(alias="Note", description="Why it has failed, or what it lacks of its volume.")
    size_bytes: int = Field(alias="SizeBytes")
    team: str = Field(alias="Team")
    for_site: bool = Field(alias="Site")
    lent_machines: bool = Field(alias="LentMachines")
    copies: list[str] = Field(alias="Copies", description="The machines that have fetched it.")
    created_at: datetime = Field(alias="CreatedAt")


class DatasetListRequest(Message):
    """The versions to list."""

    id: int | None = Field(None, alias="ID", ge=1, lt=2**63, description="Only the one with this id.")
    offset: int = Field(0, alias="Offset", ge=0, lt=2**31)
    limit: int = Field(100, alias="Limit", ge=1, le=1_000)


class DatasetListResponse(Message):
    """Versions by the names of their datasets, the newest first, and the number of all."""

    datasets: list[DatasetItem] = Field(alias="Datasets")
    total: int = Field(alias="Total")


class ForgetRequest(Message):
    """A version of a dataset of the calling site."""

    digest: str = Field(alias="Digest", pattern=f"^{DIGEST.pattern}$")


@behavior(
    f"{PATH}/publish",
    request=PublishRequest,
    response=DatasetItem,
    changes=True,
    audit="publish the volume {Name:volume} as a dataset",
)
@transaction.atomic
def dataset_publish(call: Call, request: PublishRequest) -> DatasetItem:
    """Begin to publish the files that a volume has now as a read-only version. The volume stays as it is."""
    volume = resolve_requested_volume(call, request)
    if volume.owner_id != call.invoker.pk:
        raise Refusal(
            "not_authorized", f"only {volume.owner} may publish the volume {volume.name}", status=403
        )
    version = services.start_dataset_version(volume, call.invoker, request.new_name or volume.name)
    _set_audience(call, version.dataset, request)
    return build_dataset_items([version])[0]


@behavior("/dms/node/volume/list/datasets", request=DatasetListRequest, response=DatasetListResponse)
def dataset_list(call: Call, request: DatasetListRequest) -> DatasetListResponse:
    """List the versions of the datasets that the caller may mount. Operators see all."""
    rows = versions_visible_to(call.invoker)
    if request.id and not (rows := rows.filter(pk=request.id)):
        raise not_found("dataset", request.id)
    page = list(rows[request.offset : request.offset + request.limit])
    return DatasetListResponse(datasets=build_dataset_items(page), total=rows.count())


@behavior(
    f"{PATH}/audience",
    request=AudienceRequest,
    response=DatasetItem,
    changes=True,
    audit="change who may mount the dataset {Name}",
)
@transaction.atomic
def dataset_audience(call: Call, request: AudienceRequest) -> DatasetItem:
    """Say who may mount a dataset, and whether it may go to lent machines. What mounts it now goes on."""
    dataset = _require_own_dataset(call, request.name, or_operator=False)
    _set_audience(call, dataset, request)
    return build_dataset_items(list(versions_visible_to(call.invoker).filter(dataset=dataset)[:1]))[0]


@behavior(
    f"{PATH}/withdraw",
    request=WithdrawRequest,
    response=Done,
    changes=True,
    audit="withdraw the dataset {Name}",
)
def dataset_withdraw(call: Call, request: WithdrawRequest) -> Done:
    """Let nothing new mount a dataset, or one version. Its files are deleted everywhere once nothing mounts them."""
    dataset = _require_own_dataset(call, request.name, or_operator=True)
    require_owner_in_name(call.invoker, request.name, dataset.owner, dataset.name)
    versions = dataset.versions.exclude(state=DatasetVersion.State.WITHDRAWN)
    if request.number and not (versions := versions.filter(number=request.number)):
        raise not_found("version", f"{dataset.name}@{request.number}")
    services.withdraw_dataset_versions(dataset, versions, call.now)
    return Done(ok=True)


@behavior(services.FORGET, request=ForgetRequest, response=Done, changes=True, audit="withdraw a dataset")
def dataset_forget(call: Call, request: ForgetRequest) -> Done:
    """Delete the copies of a dataset of the calling site, once nothing mounts them."""
    DatasetCopy.objects.filter(site=call.invoker.did, digest=request.digest).delete()
    return Done(ok=True)


def _require_own_dataset(call: Call, name: str, *, or_operator: bool) -> Dataset:
    dataset = resolve_dataset_name(datasets_visible_to(call.invoker), call.invoker, name)
    if dataset.owner_id != call.invoker.pk and not (or_operator and can_see_all_deployments(call.invoker)):
        raise Refusal("not_authorized", f"the dataset {dataset.name} belongs to {dataset.owner}", status=403)
    return dataset


def _set_audience(call: Call, dataset: Dataset, wanted: Audience) -> None:
    if wanted.team is not None:
        dataset.team = get_visible_team(call.invoker, wanted.team) if wanted.team else None
    if wanted.for_site is not None:
        dataset.for_site = wanted.for_site
    if wanted.lent_machines is not None:
        dataset.lent_machines = wanted.lent_machines
    dataset.save(update_fields=["team", "for_site", "lent_machines"])
    services.recall_dataset_copies(list(dataset.versions.values_list("digest", flat=True)), call.now)
    services.announce_dataset_change(dataset)


def build_dataset_items(versions: list[DatasetVersion]) -> list[DatasetItem]:
    """Return versions as a response has them."""
    copies = DatasetCopy.objects.filter(site="", digest__in=[row.digest for row in versions])
    machines = list(copies.order_by("node__name").values_list("digest", "node__name"))
    return [
        DatasetItem(
            id=row.pk,
            name=row.dataset.name,
            number=row.number,
            owner=str(row.dataset.owner),
            state=DatasetVersion.State(row.state),
            note=row.note,
            size_bytes=row.size_bytes,
            team=str(row.dataset.team or ""),
            for_site=row.dataset.for_site,
            lent_machines=row.dataset.lent_machines,
            copies=[name for digest, name in machines if digest == row.digest],
            created_at=row.created_at,
        )
        for row in versions
    ]
