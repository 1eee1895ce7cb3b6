"""Verbs that are declared with `says` and `lists`, and lines that the types of answers have corrected."""

import ast
import json
import re
from types import SimpleNamespace

import pytest

from devtools.answer_types import STUB
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.show import format_service_urls
from dmsweb.cli.main import run
from node.actors.dispatch import get_behavior
from node.actors.impact import build_impact_refusal
from tests.support.require import ROOT

DECLARED = [
    pytest.param(function, call, id=f"{file.stem}.{function.name}")
    for file in sorted((ROOT / "dmsweb" / "cli").rglob("*.py"))
    for function in ast.parse(file.read_text(encoding="utf-8")).body
    for call in getattr(function, "decorator_list", ())
    if isinstance(call, ast.Call) and ast.unparse(call.func) in ("call_and_print", "call_and_print_table")
]


@pytest.fixture
def site(monkeypatch):
    """A site that gives its `answer` to every call, and keeps what it was `asked`."""
    found = SimpleNamespace(answer={}, asked=[])

    def call(session, path, payload):
        found.asked.append((path, payload))
        return found.answer

    monkeypatch.setattr(Session, "call", call)
    return found


@pytest.mark.parametrize(("function", "call"), DECLARED)
def test_command_declaration_matches_the_request_and_response_of_its_behavior(function, call):
    """mypy sees neither the request of a declaration, nor whether it names the type of its behavior's answer."""
    path, *rows = map(ast.literal_eval, call.args)
    members = {field.alias or name for name, field in get_behavior(path).request.model_fields.items()}
    assert {keyword.arg for keyword in call.keywords} - {"empty", "paged"} <= members
    stub = STUB.read_text(encoding="utf-8")
    kind = re.search(rf'"{path}".* -> (\w+):', stub)[1]
    if rows:
        kind = re.search(rf'^{kind} = .*"{rows[0]}": list\[(\w+)\]', stub, re.MULTILINE)[1]
    typed = [ast.unparse(one.annotation) for one in function.args.args if rows or one.arg == "answer"]
    assert typed in ([], [f"answers.{kind}"])


def test_output_message_is_formatted_from_response_and_parameters(site, capsys):
    site.answer = {"Name": "data", "Node": "here", "State": "cancelled"}
    assert run(["volumes", "cancel", "7"]) == 0
    assert site.asked == [("/dms/node/volume/copy/cancel", {"ID": 7})]
    assert capsys.readouterr().out == "copy 7 to data on here: cancelled\n"


def test_node_is_sent_only_when_the_option_is_given(site):
    assert run(["offboard"]) == run(["offboard", "--node", "far"]) == 0
    assert [payload for _, payload in site.asked] == [{}, {"Node": "far"}]


def test_list_prints_a_table_an_empty_message_or_json(site, capsys):
    site.answer = {"VMS": []}
    assert run(["vm", "list"]) == 0
    assert capsys.readouterr().out.startswith("no virtual machines; ")
    site.answer = {"VMS": [{"Deployment": "lab", "Name": "vm", "State": "running", "Ports": []}]}
    assert run(["vm", "list"]) == 0
    assert capsys.readouterr().out.split() == [
        "deployment",
        "name",
        "state",
        "since",
        "ports",
        "lab",
        "vm",
        "Running",
        "-",
        "-",
    ]
    assert run(["vm", "list", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == site.answer


def test_a_backup_without_a_size_is_listed(site, capsys):
    backup = {"ID": 3, "Name": "data", "Node": "", "OwnerName": "", "CreatedAt": "", "Reason": "request"}
    site.answer = {"Backups": [backup], "Total": 1}
    assert run(["volumes", "backups"]) == 0
    assert capsys.readouterr().out.splitlines()[1].split() == [
        "3",
        "data",
        "-",
        "unknown",
        "-",
        "on",
        "request",
    ]


def test_a_service_has_a_web_address_for_each_port_that_may_speak_http():
    row = {"name": "web", "deployment_id": "abc", "status": "running", "type": "service"}
    session = SimpleNamespace(client=SimpleNamespace(web_url="http://site"))
    assert format_service_urls(session, [row | {"exposed": "8080 5432"}]) == [
        "open web in a browser, with your login: http://site/deployments/abc/open/web/8080/"
    ]
    session.client.web_url = ""
    [line] = format_service_urls(session, [row | {"exposed": "8080"}])
    assert line.endswith("dms open abc web 8080")


@pytest.mark.parametrize(
    ("deletes", "options", "done"),
    [(True, [], False), (True, ["--json"], False), (True, ["--yes"], True), (False, [], True)],
)
def test_script_needs_yes_only_if_data_would_be_deleted(monkeypatch, capsys, deletes, options, done):
    carried_out = []

    def call(path, payload, *, timeout_s, ask_first):
        if ask_first:
            raise build_impact_refusal(["shop loses something"], deletes=deletes)
        carried_out.append(path)
        return {"AffectedWork": ["shop loses something"]}

    monkeypatch.setattr(Session, "client", SimpleNamespace(call=call))
    assert (run(["machines", "offboard", *options]) == 0) == done == bool(carried_out)
    printed = "".join(capsys.readouterr())
    assert "shop loses something" in printed and ("--yes" in printed) != done


def test_script_needs_yes_to_clean_up_after_a_site(site, capsys):
    site.answer = {
        "DID": "did:key:z",
        "Site": "lab",
        "Disk": [],
        "Deployments": [],
        "Volumes": [],
        "Images": [],
    }
    deletion = ("/dms/node/onboarding/lending/clean", {"Site": "did:key:z"})
    assert run(["lending", "clean", "lab"]) == 1
    assert "--yes" in capsys.readouterr().err and deletion not in site.asked
    assert run(["lending", "clean", "lab", "--yes"]) == 0 and deletion in site.asked


@pytest.mark.parametrize(
    ("kind", "running_at", "stops"),
    [("service", "today", False), ("service", None, True), ("task", "today", True)],
)
def test_cancel_without_an_update_stops_no_running_service(site, monkeypatch, kind, running_at, stops):
    document = {
        "name": "shop",
        "id": "a" * 64,
        "status": "Running",
        "running_at": running_at,
        "asleep_at": None,
        "ensemble": {"V1": {"allocations": {"web": {"type": kind}}}},
    }
    monkeypatch.setattr(Session, "deployment", lambda session, name: document)
    assert (run(["deployments", "cancel", "shop", "--json"]) == 0) == stops == bool(site.asked)
