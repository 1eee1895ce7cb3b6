"""Requests as the original's programs write them: with all members of its types, and null for what is not set."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample, Deployment
from node.actors.dispatch import get_behavior
from node.actors.invocation import invoke
from node.actors.rules.parsing import parse_request
from tests.support.web.people import People

RESOURCES = {
    "cpu": {"clock_speed": 0, "cores": 1, "model": "", "vendor": "", "threads": 0, "architecture": ""},
    "gpus": None,
    "ram": {"size": 2**31, "clock_speed": 0, "type": ""},
    "disk": {"size": 2**34, "model": "", "vendor": "", "type": "", "read_speed": 0},
}
EXECUTION = {
    "JobID": "guest",
    "ExecutionID": "0b9c",
    "EngineSpec": {"type": "firecracker", "params": {}},
    "Resources": RESOURCES,
    **dict.fromkeys(("Inputs", "Outputs", "ProvisionScripts", "Keys", "PortsToBind")),
    "ResultsDir": "",
    "PersistLogsDuration": 1800 * 10**9,
    "GatewayIP": "",
}
TIMES = {"CreatedAfter": None, "UpdatedAfter": None} | dict.fromkeys(
    ("CreatedBefore", "UpdatedBefore"), "0001-01-01T00:00:00Z"
)
LIST = {"Metadata": None, "Limit": 0, "Offset": 0, "Status": None, "SortBy": "", **TIMES}
TOKENS = {"tok": None}
REQUESTS: dict[str, dict[str, Any]] = {
    "/dms/cap/anchor": {"Root": None, "Require": TOKENS, "Provide": TOKENS, "Revoke": TOKENS},
    "/dms/cap/list": {"Context": ""},
    "/dms/cap/provide/anchor": {"Token": TOKENS},
    "/dms/deployment/request": {"ID": "a" * 64, "Nonce": 1, "Request": [{"V1": {}}], "PeerExclusion": None},
    "/dms/node/deployment/delete": {"orchestrator_id": "x"},
    "/dms/node/deployment/info": {
        "ID": "x",
        "IncludeUsage": True,
        "IncludeLogs": False,
        "AllocationNames": None,
    },
    "/dms/node/deployment/list": LIST,
    "/dms/node/deployment/logs": {"EnsembleID": "x", "AllocationName": "a"},
    "/dms/node/deployment/new": {"Ensemble": {"V1": {}}},
    "/dms/node/deployment/prune": {"before": "7d", "all": False},
    "/dms/node/deployment/status": {"ID": "x", "IncludeUsage": False},
    "/dms/node/logger/config": {
        "interval": 5,
        "url": "",
        "level": "info",
        "api_key": "",
        "elastic_enabled": None,
    },
    "/dms/node/onboarding/onboard": {
        "NoGPU": False,
        "GPUs": "",
        "Config": {"onboarded_resources": RESOURCES},
    },
    "/dms/node/peers/connect": {"Address": "x"},
    "/dms/node/peers/ping": {"Host": "x"},
    "/dms/node/vm/start/custom": {"Execution": EXECUTION},
    "/dms/node/vm/stop": {"ExecutionID": "x", "ExecutionType": "firecracker"},
}


def refused(path: str, payload: dict[str, Any]) -> tuple[str, str, str]:
    with pytest.raises(Refusal) as raised:
        parse_request(get_behavior(path).request, payload, path)
    (reason,) = raised.value.reasons
    return reason.path, reason.hint, reason.message


def ask(people: People, verb: str, **payload: Any) -> dict[str, Any]:
    path = f"/dms/node/deployment/{verb}"
    return invoke(identity=people.identity("bob"), path=path, payload=payload, source="rest").wire()


@pytest.mark.parametrize("path", REQUESTS)
def test_request_of_the_original_implementation_is_accepted(path: str) -> None:
    kind = get_behavior(path).request
    assert isinstance(parse_request(kind, REQUESTS[path], path), kind)


@pytest.mark.parametrize("verb", ["info", "status"])
def test_usage_is_included_on_request(people: People, verb: str) -> None:
    deployment_advance(people.deploy().pk)
    Allocation.objects.update(status="running", started_at=timezone.now())
    row = Allocation.objects.get()
    AllocationSample.objects.create(allocation=row, attempt=row.attempt, ram_used_bytes=4096)
    assert ask(people, verb, ID="of-bob", IncludeUsage=True)["Usage"][str(row)]["ram_used_bytes"] == 4096
    assert "Usage" not in ask(people, verb, ID="of-bob")


def test_list_accepts_zero_values_and_numeric_states(people: People) -> None:
    failed, waiting = people.deploy(status="Failed"), people.deploy()
    assert list(ask(people, "list", **LIST)["Deployments"]) == [waiting.pk, failed.pk]
    assert ask(people, "list", Status=[6, 1])["Deployments"] == {failed.pk: "Failed"}


def test_a_deployment_is_deleted_by_the_id_of_its_orchestrator(people: People) -> None:
    key = people.deploy(status="Failed").pk
    assert ask(people, "delete", orchestrator_id=key)["ID"] == key
    assert not Deployment.objects.filter(delete_wanted=False).exists()


def test_vm_request_with_an_unsupported_field_is_refused() -> None:
    path, _, message = refused(
        "/dms/node/vm/start/custom", {"Execution": EXECUTION | {"Keys": [{"Type": "ssh"}]}}
    )
    assert path == "Execution.Keys" and "use ssh_keys" in message


@pytest.mark.parametrize(
    ("path", "payload", "place", "hint"),
    [
        ("deployment/status", {"ID": "x", "X": 1}, "X", "known fields: ID, IncludePlan, IncludeUsage"),
        (
            "container/start",
            {"ports": [{"Private": 1, "X": 1}]},
            "Ports.0.X",
            "known fields of Ports.0: Private, Protocol, Public",
        ),
        (
            "onboarding/onboard",
            {"Config": {"onboarded_resources": {"X": 1}}},
            "Config.onboarded_resources.X",
            "known fields of Config.onboarded_resources: cpu, disk, gpus, ram",
        ),
    ],
)
def test_validation_error_lists_the_known_fields_of_the_failing_object(
    path: str, payload: dict[str, Any], place: str, hint: str
) -> None:
    assert refused(f"/dms/node/{path}", payload)[:2] == (place, hint)
