"""The decisions that depend on an allocation's executor, for each built-in name and for an unknown one."""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from deployments.images.services import list_disk_image_names
from deployments.networks.rules.parties import iter_segment_needs
from deployments.one_offs.rules import get_one_off_service
from deployments.rules.container_rights import is_affected_by_restrictions
from deployments.sleep.rules import apply_sleep_defaults
from deployments.submission.version_changes import has_mutable_tag
from deployments.updates.rules.assets import iter_image_assets
from workers.executors.registry import resolve_container_name

KNOWN = {"docker", "vm", "process", "containerd", "firecracker", "null"}
NAMES = KNOWN | {"unknown"}
# The reader turns `firecracker` into `vm`.
VIRTUAL_MACHINES = {"vm", "firecracker"}
EXECUTIONS = {"process": {"cmd": ["true"]}, "vm": {"image": "/disk"}, "firecracker": {"image": "/disk"}}


def build_allocation(executor: str, **fields: Any) -> dict[str, Any]:
    execution = {"type": executor} | EXECUTIONS.get(executor, {"image": "alpine"})
    resources = {"cpu": {"cores": 1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    return {"type": "service", "executor": executor, "resources": resources, "execution": execution} | fields


def parse_app(executor: str, root: dict[str, Any] | None = None, **fields: Any) -> EnsembleParseResult:
    """Parse an ensemble whose only allocation, `app`, has this executor and these fields."""
    document = {"version": "V1", "allocations": {"app": build_allocation(executor, **fields)}} | (root or {})
    document.setdefault("nodes", {"one": {"allocations": list(document["allocations"])}})
    return parse_ensemble(json.dumps(document))


def build_stored_ensemble(executor: str, root: dict[str, Any] | None = None, **fields: Any) -> Ensemble:
    """Return an ensemble of containers under another executor's name, which the reader has not checked."""
    ensemble = parse_app("docker", root, **fields).require_ensemble()
    allocations = {name: replace(spec, executor=executor) for name, spec in ensemble.allocations.items()}
    return replace(ensemble, allocations=allocations)


def build_stored_spec(executor: str, **fields: Any) -> AllocationSpec:
    return next(iter(build_stored_ensemble(executor, **fields).allocations.values()))


PORT = {"public": 0, "private": 80, "allocation": "app"}
PUBLIC_PORT = {"nodes": {"one": {"allocations": ["app"], "ports": [PORT]}}}
PORT_AND_HTTP_CHECK = {"root": PUBLIC_PORT, "healthcheck": {"type": "http", "endpoint": "http://localhost/"}}
VOLUME = {"type": "local", "src": "data", "mount_destination": "/data"}
ACCEPTED_FIELDS: dict[str, tuple[dict[str, Any], set[str]]] = {
    "nothing else": ({}, KNOWN),
    "public port": ({"root": PUBLIC_PORT}, KNOWN - {"process"}),
    "http check": (PORT_AND_HTTP_CHECK, KNOWN - {"process"}),
    "tcp check": ({"healthcheck": {"type": "tcp", "port": 80}}, {"docker", "containerd", "null"}),
    "command check": ({"healthcheck": {"type": "command", "exec": ["true"]}}, KNOWN - VIRTUAL_MACHINES),
    "image check": ({"healthcheck": {"type": "image"}}, {"docker"}),
    "results": ({"type": "task", "results": ["out"]}, {"docker", "process"}),
    "move_after": ({"type": "task", "results": ["out"], "move_after": "1h"}, {"docker"}),
    "group": ({"type": "task", "replicas": 2, "group": True}, {"docker"}),
    "subpath": ({"volume": [VOLUME | {"subpath": "inner"}]}, {"docker"}),
    "backup with pause": ({"volume": [VOLUME], "backup": {"pause": True}}, {"docker"}),
    "provision": ({"root": {"scripts": {"hello": "true"}}, "provision": ["hello"]}, KNOWN - VIRTUAL_MACHINES),
}


@pytest.mark.parametrize("case", ACCEPTED_FIELDS)
def test_reader_accepts_a_field_only_for_executors_that_support_it(case: str) -> None:
    fields, expected = ACCEPTED_FIELDS[case]
    errors = {name: parse_app(name, **fields).errors for name in NAMES}
    assert {name for name in NAMES if not errors[name]} == expected, errors["docker"]


def test_firecracker_is_stored_as_vm_and_other_names_as_written() -> None:
    specs = {name: parse_app(name).require_ensemble().allocations["app"] for name in KNOWN}
    stored = {name: (spec.executor, spec.workload.type) for name, spec in specs.items()}
    assert stored == {name: (name, name) for name in KNOWN} | {"firecracker": ("vm", "vm")}


def test_keys_have_an_effect_only_in_docker() -> None:
    warned = {
        name
        for name in KNOWN
        if any("get keys" in note.message for note in parse_app(name, keys=[]).warnings)
    }
    assert warned == KNOWN - {"docker"}


def test_only_virtual_machines_get_time_to_boot_before_health_checks() -> None:
    ensembles = {
        name: parse_app(name, **PORT_AND_HTTP_CHECK).require_ensemble() for name in KNOWN - {"process"}
    }
    checks = {name: ensemble.allocations["app"].healthcheck for name, ensemble in ensembles.items()}
    assert {name for name, check in checks.items() if check != checks["docker"]} == VIRTUAL_MACHINES


def test_container_can_share_only_the_network_of_a_docker_container() -> None:
    execution = {"type": "docker", "image": "alpine", "network_mode": "service:app"}
    sidecar = build_allocation("docker", execution=execution)
    roots = {name: {"allocations": {"app": build_allocation(name), "sidecar": sidecar}} for name in NAMES}
    assert {name for name in NAMES if not parse_app(name, roots[name]).errors} == {"docker"}


def allows_one_off_commands(executor: str) -> bool:
    try:
        get_one_off_service(build_stored_ensemble(executor), "app")
    except Refusal:
        return False
    return True


def keeps_container_in_sleep(executor: str) -> bool:
    ensemble = build_stored_ensemble(executor, {"sleep_after": "1h"})
    ensemble, _ = apply_sleep_defaults(ensemble, default_s=0, max_s=0)
    return bool(ensemble.allocations["app"].workload.keep_container)


STORED_DECISIONS: dict[str, tuple[Callable[[str], object], set[str]]] = {
    "load balancer": (lambda name: build_stored_spec(name, replicas=2).is_load_balanced, {"docker"}),
    "resumes with results": (
        lambda name: build_stored_spec(name, type="task", results=["out"]).keeps_results,
        {"docker"},
    ),
    "cannot sleep": (lambda name: build_stored_ensemble(name).sleep_obstacle, {"process", "vm"}),
    "keeps container in sleep": (keeps_container_in_sleep, {"docker"}),
    "one-off commands": (allows_one_off_commands, {"docker"}),
    "tag may move": (lambda name: has_mutable_tag(build_stored_spec(name)), {"docker"}),
    "image of a registry": (
        lambda name: list(iter_image_assets(build_stored_spec(name), lambda build: None)),
        {"docker"},
    ),
    "disk image": (lambda name: list_disk_image_names(build_stored_ensemble(name)), {"vm"}),
    "container rights": (lambda name: is_affected_by_restrictions(build_stored_spec(name)), {"docker"}),
    "address in a subnet": (
        lambda name: list(iter_segment_needs(build_stored_spec(name), "app")),
        {"docker", "vm"},
    ),
    "name on the engine": (
        lambda name: resolve_container_name(name, "did:key:z6Mk", "execution") != "execution",
        {"docker", "vm"},
    ),
}


@pytest.mark.parametrize("case", STORED_DECISIONS)
def test_stored_allocation_gets_only_the_features_of_its_executor(case: str) -> None:
    decide, expected = STORED_DECISIONS[case]
    assert {name for name in NAMES if decide(name)} == expected
