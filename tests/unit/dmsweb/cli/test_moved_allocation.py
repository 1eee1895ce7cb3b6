"""After a move, an allocation's id means the new instance everywhere, and the old one is there on request."""

import json
import re
from collections.abc import Iterator
from typing import Any

import click
import pytest
from django.conf import settings
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.addresses.routes import resolve_service_route
from deployments.addresses.services import PortTicket, find_port_refusal
from deployments.engine.advance import deployment_advance
from deployments.logs.rules.frames import TEXT
from deployments.models import Allocation, AllocationTombstone, Deployment, Version
from deployments.monitoring.prometheus import collect_deployment_metrics
from deployments.removal.services import purge_deleted_deployments
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments import control, lists, show, stats, waiting
from dmsweb.cli.logs import logs
from node.models import Node
from node.volumes.services import record_volume_mount
from tests.support.deployments import factories
from tests.support.rows import create_instance_row
from tests.support.web.moved_deployment import MovedDeployment, create_moved_deployment
from tests.support.web.remote_rows import SpreadDeployment
from workers.logs import source
from workers.streams import node as stream_requests

pytestmark = pytest.mark.release

# A request that names the allocation, for each behavior that answers with its id.
ASKED: dict[str, dict[str, Any]] = {
    "/dms/node/container/list": {},
    "/dms/node/allocations/list": {},
    "/dms/node/deployment/info": {"ID": "shop", "IncludeUsage": True},
    "/dms/node/deployment/status": {"ID": "shop", "IncludeUsage": True},
    "/dms/node/deployment/manifest": {"ID": "shop"},
    "/dms/node/deployment/open": {"EnsembleID": "shop", "Port": 80},
    "/dms/node/allocation/exec": {"EnsembleID": "shop", "Command": ["ls"]},
    "/dms/node/allocation/stats": {"EnsembleID": "shop"},
    "/dms/node/volume/list": {},
    "/dms/node/volume/info": {"Name": "data"},
    "/dms/node/allocation/restart": {"ID": "shop"},
    "/dms/node/allocation/stop": {"ID": "shop"},
}


@pytest.fixture
def moved(people: Any, monkeypatch: pytest.MonkeyPatch) -> MovedDeployment:
    """The moved service. Each further machine answers for a log with its name and the attempt that it was asked for."""
    monkeypatch.setenv("DMS_NODE_ID", str(people.node.pk))

    def read_stream(node: Node, asked: stream_requests.LogText, *_: Any) -> Iterator[bytes]:
        number = asked.query.attempt or Allocation.objects.get(pk=asked.allocation).attempt
        yield f"{node.name} attempt {number}\n".encode()

    monkeypatch.setattr(source, "read_node_stream", read_stream)
    monkeypatch.setattr(
        source,
        "request_from_node",
        lambda _, asked: b"[]" if isinstance(asked, stream_requests.LogAttempts) else b'""',
    )
    monkeypatch.setattr(WORKER_INTERFACES, "logs", source.AllocationLogs())
    made = create_moved_deployment(people)
    owner, now = people.identity("bob"), timezone.now()
    record_volume_mount(
        made.new.node, owner=owner, folder="f", name="data", now=now, allocation_id=made.new.pk
    )
    return made


@pytest.fixture
def dms(people: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """Return a function that runs a command of bob against this process, and returns what it prints."""
    client = people.client("bob")

    def send(method: str, path: str, **asked: Any) -> Any:
        answer = getattr(client, method)(f"/api/v1{path}", **asked)
        assert answer.status_code == 200, answer.content
        return answer

    def call(_: Session, path: str, payload: Any, **options: Any) -> Any:
        return send("post", path, data=payload, content_type="application/json").json()

    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr(Session, "get", lambda _, path, **asked: send("get", path, data=asked).json())
    monkeypatch.setattr(
        Session, "log", lambda _, path, **asked: [(TEXT, send("get", path, data=asked).content)]
    )

    def run(command: click.Command, *words: str, code: int | None = None) -> str:
        assert command.main(words, standalone_mode=False) == code
        return "".join(capsys.readouterr())

    return run


def keys_in(answer: object) -> list[str]:
    """Return the keys of later instances that an answer shows outside the members that are meant for them."""
    text = answer.decode() if isinstance(answer, bytes) else json.dumps(answer)
    return re.findall(r".{0,80}web~2", re.sub(r'("instance": |data-instance=)"[^"]*"', "", text))


def test_api_lists_do_not_expose_instance_keys(moved: MovedDeployment) -> None:
    moved.call("/dms/node/allocation/exec", EnsembleID="shop", Command=["ls"])
    paths = json.loads((settings.BASE_DIR / "docs/openapi.json").read_text())["paths"]
    alice, naming = moved.people.client("alice"), set()
    for path in (path for path, methods in paths.items() if "get" in methods and "{" not in path):
        answer = alice.get(path)
        if answer.status_code == 200 and answer["Content-Type"] == "application/json":
            assert not keys_in(answer.json()), path
            naming |= {path.split("/")[3]} if moved.id in answer.content.decode() else set()
    assert naming >= {"allocations", "events", "exec-sessions", "reservations", "ports"}


def test_behaviors_return_the_stable_allocation_id(moved: MovedDeployment) -> None:
    for path, asked in ASKED.items():
        answer = moved.call(path, **asked)
        assert moved.id in json.dumps(answer) and not keys_in(answer), path
    assert Allocation.objects.get(pk=moved.new.pk).desired == "stop"


def test_allocation_id_resolves_to_the_new_instance(moved: MovedDeployment) -> None:
    row = moved.get(f"/allocations/{moved.id}/")
    assert (row["id"], row["instance"], row["replaces"]) == (moved.id, f"{moved.id}~2", f"{moved.id}~1")
    assert (row["node"], row["desired"], row["version"]) == (moved.new.node.name, "run", 1)
    assert [one["number"] for one in moved.get(f"/allocations/{moved.id}/attempts/")["items"]] == [2]
    assert [one["ram_used_bytes"] for one in moved.get(f"/allocations/{moved.id}/samples/")["items"]] == [
        2 << 20
    ]
    assert moved.get(f"/reservations/{moved.id}/")["node"] == moved.new.node.name
    assert moved.get("/ports/", allocation_id=moved.id)["total"] == 1
    assert moved.call("/dms/node/allocation/inbox/health", Epoch=0, AllocName=moved.id)["OK"]
    assert moved.post(f"/allocations/{moved.id}/restart/").json()["restart_why"]


def test_the_timeline_of_an_allocation_has_the_lines_of_all_its_instances(moved: MovedDeployment) -> None:
    def starts(key: str) -> list[str]:
        lines = moved.get("/events/", allocation=key, ordering="id")["items"]
        return [line["text"] for line in lines if "started" in line["text"]]

    assert starts(moved.id) == ["web started", "web started"]
    assert starts(f"{moved.id}~1") == ["web started"]


def test_lists_have_replaced_instances_only_on_request(moved: MovedDeployment) -> None:
    assert [row["current"] for row in moved.get("/allocations/")["items"]] == [True]
    assert [row["current"] for row in moved.get("/allocations/", replaced="true")["items"]] == [True, False]
    assert moved.people.client("bob").get("/api/v1/allocations/?replaced=perhaps").status_code == 400
    for asked, count in (({}, 1), ({"IncludeReplaced": True}, 2)):
        assert len(moved.call("/dms/node/deployment/info", ID="shop", **asked)["Allocations"]) == count
    assert moved.call("/dms/node/allocation/stats", EnsembleID="shop")["Total"] == 1
    counted = [one for metric in collect_deployment_metrics(moved.old.node) for one in metric.samples]
    assert sum(sample.value for sample in counted if sample.name == "dms_allocations") == 1
    (row,) = moved.people.client("bob").get("/deployments/").context["listing"].rows
    assert (row.allocations, row.places) == (1, (moved.new.node.name,))
    admin = moved.people.client("alice")
    for asked_for, count in (("", 1), ("?instances=replaced", 1), ("?instances=all", 2)):
        assert admin.get(f"/admin/deployments/allocation/{asked_for}").context["cl"].result_count == count


def test_a_replaced_instance_can_be_read_by_the_same_rights(moved: MovedDeployment) -> None:
    path = f"/allocations/{moved.id}~1/"
    assert (moved.get(path)["node"], moved.get(path)["current"]) == (moved.old.node.name, False)
    assert [one["cause"] for one in moved.get(f"{path}attempts/")["items"]] == ["node_lost"]
    assert [one["ram_used_bytes"] for one in moved.get(f"{path}samples/")["items"]] == [1 << 20]
    answer = moved.call("/dms/node/allocation/stats", EnsembleID="shop", AllocationName="web~1", Step=60)
    assert [one["node"] for one in answer["Allocations"]] == [moved.old.node.name]
    for below in ("", "attempts/", "samples/", "logs/"):
        assert moved.people.client("charlie").get(f"/api/v1{path}{below}").status_code == 404
    for unknown in ("~", "~0", "~3", "~x", "~1~1", f"~{'9' * 60_000}"):
        assert moved.people.client("bob").get(f"/api/v1/allocations/{moved.id}{unknown}/").status_code == 404


@pytest.mark.parametrize("verb", ["stop", "restart"])
def test_replaced_instance_refuses_control_requests(moved: MovedDeployment, verb: str) -> None:
    answer = moved.post(f"/allocations/{moved.id}~1/{verb}/")
    assert (answer.status_code, answer.json()["hint"]) == (409, "name it without ~1")
    with pytest.raises(Refusal, match="serves now"):
        moved.call("/dms/node/allocation/inbox/start", Epoch=0, AllocName=f"{moved.id}~1")
    assert not Allocation.objects.get(pk=moved.new.pk).stopping


def test_attempt_log_is_read_from_the_machine_that_ran_it(moved: MovedDeployment, dms: Any) -> None:
    first, second = f"{moved.old.node.name} attempt 1\n", f"{moved.new.node.name} attempt 2\n"
    assert dms(logs.logs, "shop") == dms(logs.logs, "shop", "web", "--attempt", "2") == second
    for words in (["--previous"], ["--attempt", "1"], ["web~1"]):
        assert dms(logs.logs, "shop", *words) == first
    assert (
        moved.call("/dms/node/deployment/logs", EnsembleID="shop", AllocationName="web~1")["Stdout"] == first
    )


def test_log_attempt_number_resolves_to_the_started_instance_despite_an_overlapping_predecessor(
    moved: MovedDeployment, dms: Any
) -> None:
    Allocation.objects.update(attempt=2, started_at=timezone.now())
    assert dms(logs.logs, "shop", "web", "--attempt", "2") == f"{moved.new.node.name} attempt 2\n"


def test_port_ticket_stays_valid_after_the_move(moved: MovedDeployment) -> None:
    bob = moved.people.identity("bob")
    assert find_port_refusal(bob, PortTicket(bob.pk, moved.old.pk, 80, site=False)) is None
    assert [copy.key for copy in resolve_service_route(moved.old.deployment_id, "web").copies] == [
        moved.new.pk
    ]


def test_commands_show_the_replaced_instance_only_on_request(moved: MovedDeployment, dms: Any) -> None:
    for command, words in ((lists.get, ["allocations", "shop"]), (show.show, ["shop"])):
        assert "web~" not in dms(command, *words)
        assert re.search(r"web~1 .*[Ff]ailed", dms(command, *words, "--replaced"))
    assert "2 MiB" in dms(stats.stats, "shop")


def test_stop_waits_for_the_end_of_one_allocation(
    moved: MovedDeployment, dms: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "dmsweb.client.waiting.sleep_before_next_poll",
        lambda began: factories.report_ended(moved.new, "stopped"),
    )
    assert dms(control.stop, "shop", "web", "--wait") == "web of shop has ended\n"


def test_request_to_an_unreachable_site_is_reported_as_pending(people: Any, dms: Any) -> None:
    spread = SpreadDeployment(people)
    assert "db of wide will restart once lab answers again" in dms(control.restart, "wide", "db")
    told = dms(control.stop, "wide", "db", "--wait", "--timeout", "0", code=3)
    assert "still running after 0 s" in told and "db of wide will stop once lab answers again" in told
    page = people.client("bob").get(f"/deployments/{spread.deployment.pk}/details/").content.decode()
    assert "to be stopped: asked for by bob" in page and "has not confirmed the last change yet" in page
    assert dms(control.start, "wide", "db") == "starting db of wide, once lab answers again\n"


def test_start_cancels_an_unfinished_stop(moved: MovedDeployment, dms: Any) -> None:
    dms(control.stop, "shop", "web")
    assert dms(control.start, "shop", "web") == "starting web of shop\n"
    factories.report_ended(moved.new, "stopped")
    assert deployment_advance(moved.deployment.pk) == "Running"
    row = moved.get(f"/allocations/{moved.id}/")
    assert (row["instance"], row["desired"], row["status"], row["attempt"]) == (
        f"{moved.id}~2",
        "run",
        "pending",
        3,
    )


def test_service_is_not_ready_while_its_restart_is_only_requested(moved: MovedDeployment, dms: Any) -> None:
    Allocation.objects.filter(pk=moved.new.pk).update(up_at=timezone.now())
    assert "timed_out" not in waiting.wait_for_deployment(Session(), moved.deployment.pk, 0)
    dms(control.restart, "shop")
    assert waiting.wait_for_deployment(Session(), moved.deployment.pk, 0)["timed_out"]


def test_pages_show_the_allocation_id_and_collapse_the_replaced_instance(moved: MovedDeployment) -> None:
    alice, key = moved.people.client("alice"), moved.deployment.pk
    page = alice.get(f"/deployments/{key}/details/").content.decode()
    fold = page.partition('id="replaced"')[2].partition("</details>")[0]
    for words in ("here.web~1", moved.old.node.name, "is lost", f"/api/v1/allocations/{moved.id}~1/logs/"):
        assert words in fold
    assert f'<option value="{moved.id}" ' in alice.get(f"/deployments/{key}/logs/").content.decode()
    tabs = (f"/deployments/{key}/{tab}" for tab in ("", "logs/", "usage/", "details/"))
    for path in ("/", *tabs, f"/nodes/{moved.new.node_id}/?tab=work", "/volumes/", "/jobs/"):
        answer = alice.get(path)
        assert (answer.status_code, keys_in(answer.content)) == (200, []), path


def test_standby_instance_shows_what_it_waits_for(people: Any, dms: Any) -> None:
    deployment = people.deploy(status="Provisioning")
    create_instance_row(deployment, people.node, desired="standby", prepared_at=timezone.now())
    page = people.client("bob").get(f"/deployments/{deployment.pk}/").content.decode()
    for text in (page, dms(show.show, "of-bob")):
        assert "Standby" in text and "prepared; it starts when what it replaces has ended" in text
    assert "Standby" in dms(lists.get, "allocations")


def test_info_query_count_is_independent_of_the_number_of_versions(moved: MovedDeployment) -> None:
    def queries() -> int:
        with CaptureQueriesContext(connection) as asked:
            moved.call("/dms/node/deployment/info", ID="shop", IncludeReplaced=True)
            moved.get("/allocations/", replaced="true")
        return len(asked)

    queries()
    few = queries()
    for number in range(2, 6):
        moved.deployment.version = Version.objects.create(
            deployment=moved.deployment, number=number, ensemble={}
        )
        create_instance_row(
            moved.deployment, moved.new.node, f"here.a{number}", current=False, replaces=moved.old
        )
    assert queries() == few


def test_deleting_takes_all_versions_and_instances_and_leaves_a_tombstone_of_each(
    moved: MovedDeployment,
) -> None:
    moved.call("/dms/node/deployment/shutdown", ID="shop")
    deployment_advance(moved.deployment.pk)
    factories.report_ended(moved.new, "stopped")
    assert deployment_advance(moved.deployment.pk) == "Completed"
    Version.objects.create(deployment=moved.deployment, number=2, ensemble={})
    # More than the database deletes with one statement, each after the one that it replaces.
    before = moved.new
    for number in range(120):
        before = create_instance_row(
            moved.deployment, moved.new.node, f"here.z{number}", current=False, attempt=2, replaces=before
        )
    moved.call("/dms/node/deployment/delete", ID="shop")
    assert purge_deleted_deployments(lambda key: None) == 1
    connection.check_constraints()
    assert not (Deployment.objects.exists() or Version.objects.exists() or Allocation.objects.exists())
    assert dict(AllocationTombstone.objects.values_list("allocation_id", "node_name")) == {
        moved.id: moved.new.node.name,
        f"{moved.id}~1": moved.old.node.name,
    }


def test_start_names_the_allocations_of_a_deployment_that_was_never_placed(people: Any, dms: Any) -> None:
    people.deploy(status="Failed")
    assert "starting hello of of-bob\n" in dms(control.start, "of-bob")
