"""Virtual machines in ensembles: where their files come from, and what they cannot have."""

import json
from typing import Any

import pytest

from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.workload.model import Workload

DIGEST = "ab" * 32


def ensemble(execution: dict[str, Any] | None = None, **members: Any) -> str:
    """Return an ensemble with one virtual machine."""
    given = {"type": "vm", "image": DIGEST} | (execution or {})
    allocation = {
        "type": "service",
        "executor": "vm",
        "resources": {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}},
        "execution": {key: value for key, value in given.items() if value is not None},
    }
    node = {"allocations": ["a"], "ports": [{"public": 0, "private": 22, "allocation": "a"}]}
    return json.dumps({"allocations": {"a": allocation | members}, "nodes": {"n": node}})


def test_uploaded_vm_file_becomes_a_bundle_with_a_path() -> None:
    parsed = parse_ensemble(
        ensemble({"kernel_image": "/images/vmlinuz", "expose": [80], "ssh_keys": ["ssh-ed25519 A"]})
    )
    assert (parsed.errors, parsed.warnings) == ((), ())
    params = parsed.require_ensemble().allocations["a"].workload.document()
    assert (params["image"], params["kernel_image"], params["expose"]) == (
        "/files/image",
        "/images/vmlinuz",
        [80],
    )
    assert Workload.from_params(params).bundles == [DIGEST]
    again = parse_ensemble(json.dumps(serialize_ensemble(parsed.require_ensemble()))).require_ensemble()
    assert again == parsed.require_ensemble()


def test_firecracker_fields_are_translated_to_a_vm() -> None:
    execution = {
        "type": "firecracker",
        "image": None,
        "kernel_image": "/k/vmlinux",
        "root_file_system": "/k/disk.raw",
        "mmds_message": '{"role": "db"}',
    }
    parsed = parse_ensemble(ensemble(execution, executor="firecracker"))
    assert (parsed.errors, parsed.warnings) == ((), ())
    spec = parsed.require_ensemble().allocations["a"]
    assert (spec.executor, spec.workload.type) == ("vm", "vm")
    params = dict(spec.workload.document())
    assert (params["image"], params["kernel_image"]) == ("/k/disk.raw", "/k/vmlinux")
    assert params["kernel_args"] == "console=ttyS0 reboot=k panic=1 root=/dev/vda rw"
    assert params["mmds_message"] == '{"role": "db"}'
    assert (
        parse_ensemble(json.dumps(serialize_ensemble(parsed.require_ensemble()))).require_ensemble()
        == parsed.require_ensemble()
    )


@pytest.mark.parametrize(
    ("given", "arguments"),
    [
        ({"image": None}, "console=ttyS0 reboot=k panic=1"),
        ({"kernel_args": "quiet"}, "quiet root=/dev/vda rw"),
        ({"kernel_args": "root=/dev/vda1"}, "root=/dev/vda1"),
    ],
)
def test_a_kernel_gets_the_default_arguments_of_firecracker_unless_it_has_its_own(
    given: dict[str, str | None], arguments: str
) -> None:
    execution = {"type": "firecracker", "kernel_image": "/k/vmlinux"} | given
    spec = parse_ensemble(ensemble(execution, executor="firecracker")).require_ensemble().allocations["a"]
    assert spec.workload.document()["kernel_args"] == arguments


def test_an_image_can_come_from_the_web() -> None:
    checksum = f"sha512:{'ab' * 64}"
    parsed = parse_ensemble(ensemble({"image": "https://example.org/a.qcow2", "checksum": checksum}))
    assert (parsed.errors, parsed.warnings) == ((), ())
    params = parsed.require_ensemble().allocations["a"].workload.document()
    assert params["image"] == "/files/image"
    assert params["files"] == [
        {"path": "/files/image", "url": "https://example.org/a.qcow2", "checksum": checksum}
    ]
    assert (
        parse_ensemble(json.dumps(serialize_ensemble(parsed.require_ensemble()))).require_ensemble()
        == parsed.require_ensemble()
    )


def test_disks_share_the_disk_of_the_allocation() -> None:
    disks = [{"size": "256MiB"}, {"size": "128MiB", "image": DIGEST}]
    parsed = parse_ensemble(ensemble({"disks": disks}))
    params = parsed.require_ensemble().allocations["a"].workload.document()
    assert params["disks"] == [{"size": 256 << 20}, {"size": 128 << 20, "image": "/files/disk2"}]
    assert {"path": "/files/disk2", "bundle": DIGEST} in params["files"]
    assert (
        parse_ensemble(json.dumps(serialize_ensemble(parsed.require_ensemble()))).require_ensemble()
        == parsed.require_ensemble()
    )
    (error,) = parse_ensemble(ensemble({"disks": [{"size": "1GiB"}]})).errors
    assert error.message == "its disks are larger than its `disk.size`"


def test_vm_health_check_has_a_start_period_for_booting() -> None:
    check = {"type": "http", "endpoint": "/", "port": 22}
    for more, period_s in (({}, 300), ({"start_period": "0s"}, 0)):
        found = parse_ensemble(ensemble(healthcheck=check | more)).require_ensemble()
        spec = found.allocations["a"].healthcheck
        assert spec is not None and spec.start_period_ns == period_s * 10**9
        assert parse_ensemble(json.dumps(serialize_ensemble(found))).require_ensemble() == found


@pytest.mark.parametrize(
    ("execution", "members", "where", "said"),
    [
        (
            {"image": "./images/disk.qcow2"},
            {},
            "execution.image",
            "neither an uploaded file nor an absolute path",
        ),
        ({"image": None}, {}, "execution.image", "needs `image`, or `kernel_image`"),
        ({"image": "https://a.org/b"}, {}, "execution.checksum", "needs `checksum`"),
        (
            {"image": "https://a.org/b", "checksum": "md5:1"},
            {},
            "execution.checksum",
            "'md5:1' is no checksum",
        ),
        ({"expose": [0]}, {}, "execution.expose[0]", "'0' is no port"),
        ({"files": [{"path": "/a", "content": "b"}]}, {}, "execution.files", "only reads uploaded files"),
        ({}, {"healthcheck": {"type": "tcp", "port": 22}}, "healthcheck.type", "always succeeds"),
        ({}, {"healthcheck": {"type": "command", "exec": ["a"]}}, "healthcheck.type", "no node can look"),
        ({}, {"healthcheck": {"type": "http", "endpoint": "/"}}, "healthcheck", "port 80 of a is closed"),
        (
            {},
            {"resources": {"cpu": {"cores": 1}, "ram": {"size": "128MiB"}, "disk": {"size": 1}}},
            "resources",
            "needs more memory",
        ),
    ],
)
def test_unsupported_vm_settings_are_refused_with_their_path(
    execution: dict[str, Any], members: dict[str, Any], where: str, said: str
) -> None:
    (error,) = parse_ensemble(ensemble(execution, **members)).errors
    assert error.path == f"allocations.a.{where}"
    assert said in error.message
