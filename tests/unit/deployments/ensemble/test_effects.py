"""Every member of the format does something, or is on the one list of those that do nothing."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import offers
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.schema import ensemble_schema
from deployments.ensemble.unsupported_fields import IGNORED_FIELDS
from deployments.submission.submitted_file import parse_submitted_file
from tests.support.deployments import factories
from tests.support.require import ROOT

# Where each member is acted on: the file, and the words there that read it. A new member of the schema needs a line
# here, or one in `deployments/ensemble/unsupported_fields.py`.
ACTED_ON = {
    "version": ("deployments/ensemble/fields/root_fields.py", "check_format_version"),
    "edges": ("deployments/placement/choice.py", "ensemble.edges"),
    "supervisor": ("deployments/allocations/rules/recovery.py", "ensemble.supervisor"),
    "scripts": ("workers/runner/request.py", "scripts"),
    "exclude_peers": ("deployments/bids/rules/request.py", "ensemble.exclude_peers"),
    "contracts": ("deployments/submission/services.py", "ensemble.contracts"),
    "metadata": ("deployments/rules/names.py", 'ensemble.metadata.get("name")'),
    "escalation_strategy": ("deployments/allocations/rules/recovery.py", "escalation_strategy"),
    "max_runtime": ("deployments/services/stop.py", "max_runtime_s"),
    "schedule": ("deployments/schedules/rules.py", "timing.schedule"),
    "time_zone": ("deployments/schedules/rules.py", "timing.time_zone"),
    "if_running": ("deployments/schedules/rules.py", "timing.if_running"),
    "if_missed": ("deployments/schedules/rules.py", "timing.if_missed"),
    "hours": ("deployments/versions/services.py", "timing.hours"),
    "egress": ("deployments/firewall/selectors.py", "ensemble.egress"),
    "spread": ("deployments/placement/choice.py", "ensemble.spread"),
    "site": ("deployments/bids/rules/request.py", "ensemble.site"),
    "spread_evenly": ("deployments/ensemble/replica_expansion.py", "ensemble.spread_evenly"),
    "weights": ("deployments/placement/choice.py", "ensemble.weights"),
    "volumes": ("deployments/ensemble/fields/volumes.py", "roots"),
    "resources": ("deployments/ensemble/fields/resources.py", "templates"),
    "subnet": ("deployments/networks/selectors.py", "ensemble.subnet_join"),
    "nodes.*.allocations": ("deployments/placement/commit.py", "allocation"),
    "nodes.*.ports": ("deployments/placement/commit.py", "spec.ports"),
    "nodes.*.location": ("deployments/bids/services/bidding.py", "list_location_mismatches"),
    "nodes.*.peer": ("deployments/bids/services/bidding.py", "requested_node.peer"),
    "nodes.*.failure_recovery": ("deployments/rules/versions.py", "node.redeploys"),
    "nodes.*.redundancy": ("deployments/rules/versions.py", "node.redundancy"),
    "allocations.*.type": ("deployments/allocations/services/reports.py", "is_task"),
    "allocations.*.executor": ("workers/runner/request.py", "allocation.executor"),
    "allocations.*.execution": ("workers/runner/request.py", "spec.workload"),
    "allocations.*.dns_name": ("workers/runner/request.py", "dns_name"),
    "allocations.*.volume": ("workers/volumes/folders.py", "mount_destination"),
    "allocations.*.volumes": ("deployments/ensemble/fields/volumes.py", '"volumes"'),
    "allocations.*.healthcheck": ("deployments/allocations/services/health.py", "healthcheck"),
    "allocations.*.failure_recovery": (
        "deployments/allocations/rules/recovery.py",
        "failure_recovery",
    ),
    "allocations.*.depends_on": ("deployments/ensemble/graph.py", "depends_on"),
    "allocations.*.wait_for": ("deployments/engine/rules/startup.py", "spec.wait_for"),
    "allocations.*.ready_when": ("deployments/placement/commit.py", "ready_when"),
    "keys": ("deployments/ensemble/fields/allocations.py", "roots.keys"),
    "allocations.*.keys": ("workers/secrets/delivery.py", "parsed_spec.keys"),
    "allocations.*.provision": ("workers/runner/request.py", "spec.provision"),
    "allocations.*.restart": ("deployments/allocations/rules/recovery.py", "spec.restart"),
    "allocations.*.retry": ("deployments/allocations/rules/recovery.py", "spec.retry"),
    "allocations.*.max_runtime": ("deployments/services/stop.py", "spec__max_runtime"),
    "allocations.*.results": ("workers/results/saving.py", "parsed_spec.results"),
    "allocations.*.superseded": ("workers/results/restoring.py", "spec.superseded"),
    "allocations.*.keep_changes": ("workers/results/changes.py", "spec.keep_changes"),
    "allocations.*.fresh_results": ("deployments/ensemble/fields/allocations.py", "self.fresh_results"),
    "allocations.*.move_after": ("deployments/moves/offline_jobs.py", ".move_after_ns"),
    "sleep_after": ("deployments/sleep/services.py", "load_sleep_timeout_s"),
    "allocations.*.autoscale": ("deployments/scaling/services.py", "autoscaled"),
    "allocations.*.backup": ("deployments/backups/selectors.py", "spec.backup"),
    "allocations.*.revision": ("deployments/rules/versions.py", "spec.revision"),
    "allocations.*.replicas": ("deployments/ensemble/replica_expansion.py", "spec.replicas"),
    "allocations.*.spread": ("deployments/ensemble/replica_expansion.py", ".spread"),
    "allocations.*.group": ("deployments/ensemble/replica_expansion.py", "spec.group"),
    "allocations.*.copy_of": ("deployments/rules/versions.py", "copy_of"),
    "allocations.*.update": ("deployments/rules/versions.py", "spec.update"),
    "allocations.*.rollback": ("deployments/rules/versions.py", "spec.rollback"),
    "allocations.*.resources.cpu.cores": ("node/machines/rules/resources.py", "cpu_centicores"),
    "allocations.*.resources.cpu.architecture": ("node/machines/rules/resources.py", "demand.architectures"),
    "allocations.*.resources.cpu.vendor": ("node/machines/rules/resources.py", "demand.vendors"),
    "allocations.*.resources.cpu.model": ("node/machines/rules/resources.py", "demand.models"),
    "allocations.*.resources.cpu.clock_speed": ("node/machines/rules/resources.py", "demand.clock_hz"),
    "allocations.*.resources.cpu.limit": ("deployments/rules/limits.py", "offered.cpu_centicores"),
    "allocations.*.resources.ram.limit": ("deployments/rules/limits.py", "offered.ram_bytes"),
    "allocations.*.resources.disk.limit": ("deployments/rules/limits.py", "offered.disk_bytes"),
    "allocations.*.resources.ram.size": ("node/machines/rules/resources.py", "ram_bytes"),
    "allocations.*.resources.disk.size": ("node/machines/rules/resources.py", "disk_bytes"),
    "allocations.*.resources.gpus": ("node/machines/rules/gpu_choice.py", "find_mismatch"),
}
A = "allocations.a"


def members(schema: dict[str, Any], path: str = "") -> Iterator[str]:
    """Yield every member of the schema, down to those that have a line in one of the two lists."""
    for name, below in schema.get("properties", {}).items():
        where = f"{path}.{name}" if path else name
        if where in IGNORED_FIELDS or where in ACTED_ON:
            yield where
            continue
        more = [*members(next(iter(below.get("anyOf", [below]))), where)]
        if isinstance(each := below.get("additionalProperties"), dict):
            more += members(each, f"{where}.*")
        yield from more or [where]


def given(**changes: Any) -> str:
    tree = factories.make_ensemble(
        {"a": factories.make_allocation("service", **changes.pop("allocation", {}))}
    )
    tree["nodes"]["here"] |= changes.pop("node", {})
    return json.dumps(tree | changes)


def test_each_schema_field_has_an_effect_or_is_listed_as_ignored() -> None:
    found = set(members(ensemble_schema()))
    assert found - IGNORED_FIELDS.keys() - ACTED_ON.keys() == set()
    assert ACTED_ON.keys() - found == set()
    silent = {path for path, (file, words) in ACTED_ON.items() if words not in (ROOT / file).read_text()}
    assert silent == set()


@pytest.mark.parametrize(
    ("changes", "path"),
    [
        ({"allocation": {"keys": [{"type": "ssh", "file": "ssh-rsa A"}]}}, f"{A}.keys"),
        (
            {
                "allocation": {
                    "resources": {"cpu": {"cores": 1, "threads": 2}, "ram": {"size": 1}, "disk": {"size": 1}}
                }
            },
            f"{A}.resources.cpu.threads",
        ),
    ],
)
def test_ignored_field_warns_and_is_refused_in_strict_mode(changes: dict[str, Any], path: str) -> None:
    text = given(**changes)
    parsed = parse_ensemble(text)
    assert [problem.path for problem in parsed.all_warnings] == [path]
    assert parsed.document()["valid"] and parsed.document()["warnings"][0]["path"] == path
    with pytest.raises(Refusal) as refused:
        parse_submitted_file(text, strict=True)
    assert refused.value.code == "warnings" and path in refused.value.detail


@pytest.mark.parametrize("network", [{"asn": 1}, {"isp": "Example"}])
def test_exclusion_of_a_network_is_refused_unless_it_is_already_stored(network: dict[str, object]) -> None:
    text = given(node={"location": {"reject": [{"continent": "EU"} | network]}})
    with pytest.raises(Refusal, match=r"nodes\.here\.location\.reject: .* cannot exclude a machine"):
        parse_submitted_file(text)
    assert parse_ensemble(text, stored=True).ensemble is not None


def test_ignored_field_with_an_empty_or_off_value_gives_no_warning() -> None:
    text = given(node={"redundancy": 0}, subnet={"join": False}, contracts={}, keys={})
    assert parse_ensemble(text).all_warnings == ()
    parse_submitted_file(text, strict=True)


@pytest.mark.django_db
def test_a_glusterfs_volume_is_refused_while_bidding() -> None:
    volume = {"type": "glusterfs", "servers": ["192.0.2.1"], "mount_destination": "/data"}
    text = given(allocation={"volume": [volume]})
    assert [fault["path"] for fault in parse_ensemble(text).document()["errors"]] == [f"{A}.volume[0].type"]
    node, owner = factories.make_node(), factories.make_owner()
    asked = RequestedEnsemble.from_ensemble(parse_ensemble(text).require_ensemble())
    heard = RequestedEnsemble.parse(asked.document("e" * 8, 0))
    for requested in (asked, heard):
        (reason,) = offers(node, requested, None, owner=owner)["here"]
        assert reason["check"] == "volume" and "glusterfs" in reason["message"]
    # An earlier release reads the list of allowances alone, and no owner allows this one.
    assert asked.document("e" * 8, 0)["Request"][0]["V1"]["Allowances"] == ["glusterfs"]
