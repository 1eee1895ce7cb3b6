"""Start, list and stop single virtual machines through the door, in the words of the original."""

from pathlib import Path
from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.volumes.unnamed import claim_unnamed_volumes
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.accounts.services import create_user
from dmsweb.client.uploads.scan import scan_into_bundle
from node.actors.invocation import invoke
from node.actors.rules.headers import ASK, CONFIRM_HEADER, DELETES_FIELD
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from workers.uploads.store import BundleStore


def ask(node: Node, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
    return invoke(identity=who, path=f"/dms/node/vm/{verb}", payload=payload, source="rest", node=node).wire()


def test_vm_is_started_listed_and_stopped(db: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    node.executors = {**node.executors, "vm": {"available": True}}
    node.save(update_fields=["executors"])
    alice, bob = (ensure_user_identity(create_user(name)) for name in ("alice", "bob"))
    execution = {
        "JobID": "tiny",
        "EngineSpec": {
            "type": "firecracker",
            "params": {"kernel_image": "/k/vmlinuz", "root_file_system": "/k/disk.raw"},
        },
        "Resources": {"cpu": {"cores": 1}, "ram": {"size": 512 << 20}, "disk": {"size": 1 << 30}},
        "PortsToBind": [{"IP": "127.0.0.1", "HostPort": 20_022, "ExecutorPort": 22}],
    }
    started = ask(node, alice, "start/custom", Execution=execution)
    assert started["Error"] == ""
    deployment_advance(started["EnsembleID"])
    allocation = Allocation.objects.get(pk=started["AllocationID"])
    assert (allocation.executor, allocation.name) == ("vm", "tiny")
    assert allocation.spec["execution"]["params"]["image"] == "/k/disk.raw"
    assert allocation.granted["ram"]["size"] == 512 << 20
    assert (
        allocation.ports[0] | {"public": 20_022, "private": 22, "address": "127.0.0.1"} == allocation.ports[0]
    )
    assert factories.started(allocation)
    allocation.refresh_from_db()

    execution = {"type": "vm", "image": "/k/disk.raw"}
    tree = factories.make_ensemble(
        {"server": factories.make_allocation("service", executor="vm", execution=execution)}
    )
    of_ensemble = factories.submit_ensemble(node, alice, tree)
    deployment_advance(of_ensemble.pk)
    assert factories.started(Allocation.objects.get(deployment=of_ensemble))
    listed = ask(node, alice, "list")
    assert (listed["Error"], listed["ExecutionType"]) == ("", "vm")
    item = next(one for one in listed["VMS"] if one["EnsembleID"] == started["EnsembleID"])
    assert (item["ExecutionID"], item["Running"]) == (allocation.execution_id, True)
    assert {one["EnsembleID"] for one in listed["VMS"]} == {started["EnsembleID"], of_ensemble.pk}
    assert ask(node, bob, "list")["VMS"] == []
    with pytest.raises(Refusal) as refused:
        ask(node, bob, "stop", ExecutionID=allocation.execution_id)
    assert refused.value.status == 404
    assert ask(node, alice, "stop", ExecutionID=allocation.execution_id) == {"Error": ""}
    assert Deployment.objects.get(pk=started["EnsembleID"]).stopping


def test_custom_vm_without_image_or_kernel_is_refused(db: None) -> None:
    node, alice = factories.make_node(), ensure_user_identity(create_user("alice"))
    with pytest.raises(Refusal, match="needs `image`, or `kernel_image`"):
        ask(node, alice, "start/custom", Execution={"EngineSpec": {"type": "vm", "params": {}}})


def test_named_vm_image_is_available_to_all_users(
    db: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WORKER_INTERFACES, "files", lambda did: BundleStore.for_owner(tmp_path, did))
    node = factories.make_node()
    alice, bob = (ensure_user_identity(create_user(name)) for name in ("alice", "bob"))
    disk = tmp_path / "disk.raw"
    disk.write_bytes(b"disk" * 500_000)
    own = BundleStore.for_owner(tmp_path, alice.did)
    digest = scan_into_bundle(disk, lambda digest, data: own.add(data)).digest
    assert ask(node, alice, "image/add", Name="tiny", Bundle=digest)["SizeBytes"] == 2_000_000
    from_web = {"URL": "https://example.org/a.qcow2", "Checksum": f"sha256:{'ab' * 32}"}
    assert ask(node, alice, "image/add", Name="debian-12", **from_web)["State"] == "fetching"
    with pytest.raises(Refusal, match="has an image tiny already"):
        ask(node, alice, "image/add", Name="tiny", **from_web)
    with pytest.raises(Refusal, match="either Bundle, or URL and Checksum"):
        ask(node, bob, "image/add", Name="other", URL="https://example.org/a.qcow2")

    own.clean((), -1)  # what the site shares stays
    names = {
        "tiny": {"bundle": digest},
        "debian-12": {"url": from_web["URL"], "checksum": from_web["Checksum"]},
    }
    for name, file in names.items():
        execution = {"type": "vm", "image": name}
        tree = factories.make_ensemble({"a": factories.make_allocation(executor="vm", execution=execution)})
        params = factories.submit_ensemble(node, bob, tree).ensemble["V1"]["allocations"]["a"]["execution"][
            "params"
        ]
        assert (params["image"], params["files"]) == ("/files/image", [{"path": "/files/image"} | file])
    execution["image"] = "unknown"
    with pytest.raises(Refusal, match="this site has no image unknown"):
        factories.submit_ensemble(node, bob, tree)

    with pytest.raises(Refusal, match="alice has added the image"):
        ask(node, bob, "image/delete", Name="tiny")
    ask(node, alice, "image/delete", Name="tiny")
    assert [image["Name"] for image in ask(node, bob, "image/list")["Images"]] == ["debian-12"]


@pytest.mark.ci
@pytest.mark.parametrize("verb", ["deployment/shutdown", "allocation/stop", "allocation/restart"])
@pytest.mark.parametrize("volume", ["disk:/data", "disk:/guest", "unnamed"])
def test_stop_asks_before_it_deletes_a_disk(db: None, client, monkeypatch, verb: str, volume: str) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    node.executors = {"vm": {"available": True}}
    node.save(update_fields=["executors"])
    client.force_login(user := create_user("alice"))
    execution = {"type": "vm", "image": "/k/disk.raw"}
    server = factories.make_allocation(
        "service", executor="vm", execution=execution, volumes=[volume] * (volume != "unnamed")
    )
    deployment = factories.submit_ensemble(
        node, ensure_user_identity(user), factories.make_ensemble({"server": server})
    )
    deployment_advance(deployment.pk)
    if volume == "unnamed":
        claim_unnamed_volumes(deployment.allocations.get(), ["/guest/disks-0a"], str)
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    loses_disk = volume == "disk:/data"
    page = client.get(f"/deployments/{deployment.pk}/").text
    assert page.count("disks of server are deleted") == (2 if loses_disk else 0)  # in both dialogs

    payload = {"ID": deployment.pk} | ({"AllocationName": "server"} if "allocation" in verb else {})
    if loses_disk:
        root = ensure_user_identity(create_user("root", admin=True))
        with pytest.raises(Refusal, match="this one belongs to alice"):
            invoke(
                identity=root,
                path=f"/dms/node/{verb}",
                payload=payload | {"ID": deployment.name},
                source="cli",
            )
    response = client.post(
        f"/api/v1/dms/node/{verb}", payload, content_type="application/json", headers={CONFIRM_HEADER: ASK}
    )
    assert (response.status_code, response.json().get(DELETES_FIELD)) == (
        (409, True) if loses_disk else (200, None)
    )
