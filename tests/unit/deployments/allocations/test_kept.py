"""Which containers stay after their end, and how their files count as disk."""

from types import SimpleNamespace
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.allocations.services.kept_containers import map_kept_containers
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.images.selectors import collect_image_references
from deployments.models import Allocation, Deployment
from deployments.quotas.services import set_quota, sum_quota_usage
from deployments.removal.services import delete_ended_deployments
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.uploads.services import list_file_digests_in_use
from node.machines.rules.hardware import GpuUse
from node.machines.rules.resources import Gpu, Resources
from node.machines.services.capacity import CapacityChecker
from node.machines.services.ledger import ledger
from node.models import Image, KeptContainer, Node, Peer
from node.outside import OUTSIDE
from node.peers.exclusions import record_agreement_end
from tests.support.deployments import factories
from tests.support.node.hardware import FixedProbe, make_usage
from workers.executors.base import ExecutionState
from workers.runner.kept_containers import measure_if_kept
from workers.volumes.services import VOLUME_METER

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
GIB = 1 << 30
SITE = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"


@pytest.fixture
def node() -> Node:
    return factories.make_node(disk_bytes=5 * GIB)


@pytest.fixture
def owner() -> Identity:
    return factories.make_owner()


def tree(*names: str, size: str = "4GiB") -> dict[str, Any]:
    execution = {"type": "docker", "image": "db:1", "keep_container": True}
    one = factories.make_allocation("service", executor="docker", execution=execution)
    one["resources"]["disk"] = {"size": size}
    return factories.make_ensemble(dict.fromkeys(names, one))


def running(node: Node, owner: Identity, ensemble: dict[str, Any]) -> Deployment:
    deployment = factories.submit_ensemble(node, owner, ensemble)
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        factories.started(row)
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def leaves(row: Allocation, size_bytes: int) -> None:
    """End an allocation on request, as a worker does that has measured its container."""
    Allocation.objects.filter(pk=row.pk).update(desired="stop")
    KeptContainer.objects.create(
        node=row.node,
        owner=row.owner,
        deployment_id=row.deployment_id,
        allocation_id=row.pk,
        size_bytes=size_bytes,
    )
    factories.report_ended(row, "stopped")


def stop(deployment: Deployment) -> None:
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    leaves(deployment.allocations.get(), 3 * GIB)
    assert deployment_advance(deployment.pk) == states.COMPLETED


@pytest.fixture
def stopped(node: Node, owner: Identity) -> Deployment:
    """A deployment that has reserved 4 of the node's 5 GiB, and left 3 GiB in its container."""
    deployment = running(node, owner, tree("db"))
    stop(deployment)
    return deployment


def test_kept_files_are_not_free_for_others_until_their_deployment_is_deleted(
    node: Node, stopped: Deployment
) -> None:
    (reason,) = CapacityChecker(node, {}).list_shortages([Resources(disk_bytes=3 * GIB)])
    assert "kept containers hold 3 GiB" in reason.message
    assert "delete stopped deployments" in reason.hint
    delete_ended_deployments([stopped.pk], actor="")
    assert ledger(node).free.disk_bytes == 5 * GIB


def test_stopping_instance_writes_once_before_its_report(node: Node, owner: Identity) -> None:
    allocation = running(node, owner, tree("db")).allocations.get()
    for size in (1, 2):
        executor: Any = SimpleNamespace(
            name="docker",
            inspect=lambda _: SimpleNamespace(state=ExecutionState.EXITED),
            measure_disk_usage=lambda _, size=size: size,
        )
        with CaptureQueriesContext(connection) as queries:
            measure_if_kept(allocation, executor)
            VOLUME_METER.measure_final_usage(allocation)
        verbs = [query["sql"].split()[0] for query in queries]
        assert [verb for verb in verbs if verb != "SELECT"] == ["INSERT"]
        assert KeptContainer.objects.get().size_bytes == size


def test_kept_files_count_for_their_owners_quota(node: Node, owner: Identity, stopped: Deployment) -> None:
    set_quota(None, {"disk_bytes": 4 * GIB})
    with pytest.raises(Refusal, match=r"3 GiB used \(3 GiB of it in kept containers\)"):
        factories.submit_ensemble(node, owner, tree("other", size="2GiB"))
    assert factories.submit_ensemble(node, factories.make_owner("bob"), tree("other", size="2GiB"))


def test_restart_is_not_refused_for_its_own_kept_files_and_counts_them_once(
    node: Node, owner: Identity, stopped: Deployment
) -> None:
    set_quota(owner, {"disk_bytes": 4 * GIB})
    start_ended_deployment(stopped.pk, actor="", name="alice", now=timezone.now())
    assert (ledger(node).free.disk_bytes, sum_quota_usage([owner])[owner.pk].disk_bytes) == (GIB, 4 * GIB)


def test_one_stopped_service_counts_for_the_node_and_once_for_its_owner(node: Node, owner: Identity) -> None:
    deployment = running(node, owner, tree("db", "web", size="2GiB"))
    leaves(deployment.allocations.get(name="db"), GIB)
    assert (ledger(node).free.disk_bytes, sum_quota_usage([owner])[owner.pk].disk_bytes) == (2 * GIB, 4 * GIB)


def test_a_stopped_service_counts_for_the_quota_beyond_what_its_deployment_reserves(
    node: Node, owner: Identity
) -> None:
    deployment = running(node, owner, tree("db", "web", size="1MiB"))
    leaves(deployment.allocations.get(name="db"), GIB)
    assert sum_quota_usage([owner])[owner.pk].disk_bytes == GIB


def test_files_on_a_node_that_has_left_count_for_no_quota(owner: Identity, stopped: Deployment) -> None:
    Node.objects.update(left_at=timezone.now())
    assert sum_quota_usage([owner])[owner.pk].disk_bytes == 0


def test_the_image_of_a_kept_container_is_in_use(node: Node, owner: Identity, stopped: Deployment) -> None:
    image = Image.objects.create(node=node, owner=owner, image_id="sha256:1", names=["db:1"], brought=True)
    assert collect_image_references([image], owner)[image.pk].allocations == [stopped.allocations.get().pk]
    delete_ended_deployments([stopped.pk], actor="")
    assert not collect_image_references([image], owner)[image.pk]


def test_uploaded_files_of_a_stopped_service_are_kept_for_its_restart(node: Node, owner: Identity) -> None:
    ensemble, digest = tree("db"), "a" * 64
    file = {"path": "/seed", "url": "https://example.org/seed", "checksum": f"sha256:{digest}"}
    ensemble["allocations"]["db"]["execution"]["files"] = [file]
    deployment = running(node, owner, ensemble)
    needed = list_file_digests_in_use()
    stop(deployment)
    assert list_file_digests_in_use() == needed != set()
    delete_ended_deployments([deployment.pk], actor="")
    assert list_file_digests_in_use() == set()


def test_container_stays_after_disk_limit_and_starts_only_if_its_files_fit(stopped):
    Allocation.objects.update(reason="disk_limit")
    assert map_kept_containers([stopped.pk])[stopped.pk]
    KeptContainer.objects.update(size_bytes=4 * GIB + 1)
    with pytest.raises(Refusal, match="of files, and may have 4"):
        start_ended_deployment(stopped.pk, actor="", name="alice", now=timezone.now())
    KeptContainer.objects.update(size_bytes=GIB)
    start_ended_deployment(stopped.pk, actor="", name="alice", now=timezone.now())
    assert stopped.allocations.get().status == "pending"


@pytest.mark.parametrize("release", ["", "0.2.0", "0.6.0"])
def test_ended_job_keeps_its_container_whatever_release_its_site_runs(
    stopped: Deployment, release: str
) -> None:
    Peer.objects.create(did=SITE, version=release)
    Deployment.objects.update(site=SITE, status=states.COMPLETED)
    assert map_kept_containers([stopped.pk])[stopped.pk]


def test_provider_keeps_no_container_after_the_agreement_ends(stopped: Deployment) -> None:
    Peer.objects.create(did=SITE)
    Deployment.objects.update(site=SITE)
    record_agreement_end(SITE)
    assert map_kept_containers([stopped.pk])[stopped.pk] == []


def test_restart_gets_its_previous_gpu_if_free_and_otherwise_another(owner: Identity, monkeypatch) -> None:
    cards = [Gpu(index, "NVIDIA", "A10", f"GPU-{index}", vram_bytes=GIB).document() for index in (0, 1)]
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(make_usage(gpus=tuple(map(GpuUse.parse, cards)))))
    node, ensemble = factories.make_node(gpus=cards), tree("db")
    ensemble["allocations"]["db"]["resources"]["gpus"] = [{"vendor": "NVIDIA"}]

    def gpu_after_start(deployment: Deployment) -> str:
        start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
        deployment_advance(deployment.pk)
        return deployment.allocations.get().resources.gpus[0].uuid

    first, second = running(node, owner, ensemble), running(node, owner, ensemble)
    stop(second)
    third = running(node, owner, ensemble)
    stop(third)
    stop(first)
    assert [gpu_after_start(second), gpu_after_start(third)] == ["GPU-1", "GPU-0"]
