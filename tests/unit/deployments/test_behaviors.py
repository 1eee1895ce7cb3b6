"""The doors of the room, through the one door, as an administrator, a user and a stranger."""

from collections.abc import Iterator
from typing import Any

import pytest

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from deployments import behaviors, worker_interfaces
from deployments.engine.advance import deployment_advance
from deployments.logs.rules.query import LogQuery
from deployments.models import Deployment
from deployments.rules import states
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, deploy, site

__all__ = ["site"]

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def test_deployment_is_visible_to_its_owner_and_not_to_other_users(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    assert site.ask(site.alice, "status", ID=pk) == {"Status": "Preparing", "Error": ""}
    assert site.ask(site.admin, "status", ID=pk)["Status"] == "Preparing"
    assert site.ask(site.alice, "list") == {"Deployments": {pk: "Preparing"}, "Total": 1}
    assert site.ask(site.bob, "list") == {"Deployments": {}, "Total": 0}
    for verb in ("status", "manifest", "info", "shutdown"):
        with pytest.raises(Refusal) as refused:
            site.ask(site.bob, verb, ID=pk)
        assert (refused.value.code, refused.value.status) == ("not_found", 404)
    with pytest.raises(Refusal) as refused:
        site.ask(site.bob, "logs", EnsembleID=pk)
    assert refused.value.status == 404


def test_field_spellings_of_the_reference_dms_are_accepted(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    assert site.ask(site.alice, "status", id=pk)["Status"] == "Preparing"
    assert site.ask(site.alice, "list", limit=1, sort_by="name")["Total"] == 1


def test_a_deployment_is_found_by_prefix_and_by_name(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    for key in (pk, pk[:8], "first"):
        assert site.ask(site.alice, "info", ID=key)["ID"] == pk
    deploy(site, site.alice)
    with pytest.raises(Refusal):
        site.ask(site.alice, "info", ID="first")


def test_the_list_is_filtered_sorted_and_paged(site: BehaviorSite) -> None:
    ids = [deploy(site, site.alice) for _ in range(3)]
    Deployment.objects.filter(pk=ids[0]).update(status=states.FAILED)
    assert site.ask(site.alice, "list", Status=["Failed"]) == {"Deployments": {ids[0]: "Failed"}, "Total": 1}
    page = site.ask(site.alice, "list", Limit=1, Offset=1, SortBy="created_at")
    assert (list(page["Deployments"]), page["Total"]) == ([ids[1]], 3)
    assert site.ask(site.alice, "list", Metadata={"team": "x"})["Total"] == 3
    assert site.ask(site.alice, "list", Metadata={"team": "y"})["Total"] == 0
    assert site.ask(site.alice, "list", Metadata={"team__regex": ".*"})["Total"] == 0
    assert site.ask(site.alice, "list", CreatedAfter="2999-01-01T00:00:00Z")["Total"] == 0
    for bad in ({"SortBy": "owner"}, {"Status": ["Sleeping"]}, {"CreatedAfter": "yesterday"}):
        with pytest.raises(Refusal) as refused:
            site.ask(site.alice, "list", **bad)
        assert refused.value.code == "invalid_request"
        assert refused.value.hint


def test_manifest_lists_orchestrator_allocations_nodes_and_metadata(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    deployment_advance(pk)
    manifest = site.ask(site.alice, "manifest", ID=pk)["Manifest"]
    assert manifest["id"] == pk
    assert manifest["orchestrator"]["did"]["uri"] == site.node.identity.did
    entry = manifest["allocations"]["here.one"]
    assert (entry["dns_name"], entry["status"], entry["node_id"]) == ("one.internal", "pending", "here")
    assert manifest["nodes"]["here"]["peer"] == site.node.peer_id
    assert manifest["metadata"] == {"name": "first", "team": "x"}


def test_shutdown_works_before_the_start_and_is_refused_after_the_end(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    assert site.ask(site.alice, "shutdown", ID=pk) == {"OK": True, "Error": ""}
    assert deployment_advance(pk) == states.COMPLETED
    with pytest.raises(Refusal) as refused:
        site.ask(site.alice, "shutdown", ID=pk)
    assert (refused.value.code, refused.value.status) == ("deployment_not_running", 409)
    paths = AuditEntry.objects.filter(path__endswith="/shutdown").values_list("outcome", flat=True)
    assert sorted(paths) == ["allowed", "refused"]


def test_an_invalid_ensemble_names_each_error_and_an_open_placeholder(site: BehaviorSite) -> None:
    with pytest.raises(Refusal) as refused:
        site.ask(site.alice, "new", Ensemble="allocations:\n  a:\n    typ: task\n")
    document = refused.value.to_problem()
    assert document["status"] == 422
    assert all(error["message"].startswith("line ") for error in document["errors"])
    assert "allocations.a.type" in {error["path"] for error in document["errors"]}
    with pytest.raises(Refusal) as open_mark:
        site.ask(
            site.alice,
            "new",
            Ensemble=factories.make_ensemble({"a": factories.make_allocation(dns_name="${env:HOME}")}),
        )
    assert "placeholder" in str(open_mark.value.to_problem()).lower()


def test_an_unknown_allocation_is_answered_with_the_known_ones(site: BehaviorSite) -> None:
    pk = deploy(site, site.alice)
    deployment_advance(pk)
    with pytest.raises(Refusal) as refused:
        site.ask(site.alice, "logs", EnsembleID=pk, AllocationName="two")
    assert "here.one" in refused.value.hint


def test_ineffective_fields_are_reported(site: BehaviorSite) -> None:
    tree = factories.make_ensemble({"one": factories.make_allocation(failure_recovery="one_for_one")})
    tree["allocations"]["one"]["resources"]["disk"]["vendor"] = "any"
    pk = site.ask(site.alice, "new", Ensemble=tree)["EnsembleID"]
    events = site.ask(site.alice, "info", ID=pk)["Events"]
    said = [event["text"] for event in events if event["kind"] == "notice"]
    assert [text.split(":")[0] for text in said] == ["allocations.one.resources.disk.vendor"]
    plain = deploy(site, site.alice)
    assert not [
        event for event in site.ask(site.alice, "info", ID=plain)["Events"] if event["kind"] == "notice"
    ]


class Chatty:
    """A log of a million short lines, each a chunk of its own."""

    LINES = 1_000_000

    def read(self, allocation_id: str, query: LogQuery, **_: Any) -> Iterator[bytes]:
        return (b"%06d\n" % number for number in range(self.LINES))

    def attempts(self, allocation_id: str) -> list[int]:
        return [1]

    def write(self, allocation_id: str) -> str:
        return ""


@pytest.mark.timeout(60)  # a copy of the text for each line would take minutes
def test_long_log_is_truncated_to_its_newest_part(
    site: BehaviorSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_interfaces.WORKER_INTERFACES, "logs", Chatty())
    answer = site.ask(
        site.alice, "new", Ensemble=factories.make_ensemble({"one": factories.make_allocation()})
    )
    deployment_advance(answer["EnsembleID"])
    told = site.ask(site.alice, "logs", EnsembleID=answer["EnsembleID"])
    assert len(told["Stdout"]) == behaviors.LOG_TEXT_BYTES
    assert told["Stdout"].endswith("999998\n999999\n")
