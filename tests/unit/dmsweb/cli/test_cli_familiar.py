"""The command line reads what people type for Docker and kubectl, and its lists fit a terminal."""

import json
import re
from typing import Any

import click
import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from dmsweb.cli.arrays.queries import LIST
from dmsweb.cli.common.command_line import get_split_arguments
from dmsweb.cli.common.output import EXIT_TIMED_OUT, fit_rows_to_width
from dmsweb.cli.common.session import Session
from dmsweb.cli.exec.execute import EXEC
from dmsweb.cli.main import run
from dmsweb.cli.run.run import run as run_verb
from dmsweb.cli.schedules.lines import SCHEDULES
from tests.support.deployments.secrets import make_ensemble_with_secrets
from tests.support.web.remote_rows import SpreadDeployment

pytestmark = pytest.mark.ci

# Each way to write an option of `run`, with the parameter that it sets and its value.
OPTIONS = [
    (["--rm"], "remove", True),
    (["-d"], "detach", True),
    (["--cpus", "2"], "cpu", 2),
    (["--cpu=2"], "cpu", 2),
    (["--name", "--rm"], "name", "--rm"),
    (["-dw", "ls"], "workdir", "ls"),
    (["-wls"], "workdir", "ls"),
    (["-u", "-it"], "user", "-it"),
    (["-t", "10m"], "deadline", 600),
    (["-t600"], "deadline", 600),
    (["-i", "-t", "600"], "deadline", 600),
    (["-it"], "tty", True),
    (["-ti"], "tty", True),
    (["-dit"], "tty", True),
    (["-i", "-t"], "tty", True),
    (["-m", "512m"], "memory", "512MiB"),
]
WORDS = st.one_of(st.text(), st.sampled_from(["--", "-", "--help", "--json", "--rm", "-it", "-t", "-e"]))
SOME = st.lists(st.sampled_from(OPTIONS), max_size=4)


@seed(36)
@given(before=SOME, after=SOME, mark=st.booleans(), rest=st.lists(WORDS, max_size=5))
def test_run_parses_options_around_the_image_and_keeps_the_command_intact(before, after, mark, rest) -> None:
    typed = [*(w for one in before for w in one[0]), "image", *(w for one in after for w in one[0])]
    ctx = run_verb.make_context("run", [*typed, *(["--"] if mark else []), "program", *rest])
    assert (ctx.params["words"], get_split_arguments(ctx).command) == (("image",), ["program", *rest])
    wanted = {"tty": False, "deadline": None, "remove": False} | {one[1]: one[2] for one in before + after}
    assert {name: ctx.params[name] for name in wanted} == wanted


@seed(36)
@given(st.lists(st.one_of(WORDS, st.sampled_from(["--name", "--service", "-dp", "x"])), max_size=8))
def test_argument_splitting_always_preserves_the_trailing_command(words: list[str]) -> None:
    command = run_verb.split(click.Context(run_verb), words).command  # type: ignore[attr-defined]
    assert words[len(words) - len(command) :] == command


@pytest.mark.parametrize("options", [["--executor", "process"], ["--executor=process"], ["--service", "web"]])
def test_without_an_image_the_first_word_begins_the_command(options: list[str]) -> None:
    ctx = run_verb.make_context("run", [*options, "rm", "-d", "x"])
    assert (get_split_arguments(ctx).command, ctx.params["detach"]) == (["rm", "-d", "x"], False)


@seed(36)
@given(st.lists(st.lists(st.text("ab ", max_size=90), min_size=8, max_size=8), min_size=1, max_size=4))
def test_any_table_is_truncated_to_the_terminal_width(rows: list[list[str]]) -> None:
    cut = fit_rows_to_width([["head"] * 8, *rows], 100)
    assert sum(max(map(len, column)) + 2 for column in zip(*cut, strict=True)) - 2 <= 100


@pytest.fixture
def asked(people: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> list[dict[str, Any]]:
    """Let the command line read from this process as bob, and return its requests for a terminal."""
    SpreadDeployment(people)
    client, requests = people.client("bob"), []

    def get(session: Session, path: str, **params: Any) -> Any:
        answer = client.get(f"/api/v1{path}", params)
        assert answer.status_code == 200, answer.content
        return answer.json()

    def call(session: Session, path: str, payload: dict[str, Any]) -> Any:
        if path != EXEC:
            answer = client.post(f"/api/v1{path}", payload, content_type="application/json")
            assert answer.status_code == 200, answer.content
            return answer.json()
        requests.append(payload)
        return {"Path": ""}

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DMS_HOME", str(tmp_path))
    monkeypatch.setattr(Session, "get", get)
    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr("dmsweb.cli.exec.execute.run_exec_session", lambda *_: 0)
    return requests


@pytest.mark.parametrize(
    ("line", "allocation", "command", "user"),
    [
        ("wide ls -u root", "", "ls -u root", ""),
        ("-it wide -u root ls --json", "", "ls --json", "root"),
        ("wide db", "back.db", "", ""),
        ("wide back.db ls -l", "back.db", "ls -l", ""),
        ("wide db -u root ls -u x", "back.db", "ls -u x", "root"),
        ("wide db -u root -- ls", "back.db", "ls", "root"),
        ("wide -- db", "", "db", ""),
        ("wide git log -- file", "", "git log -- file", ""),
        ("wide ls -l -- file", "", "ls -l -- file", ""),
    ],
)
def test_exec_prefers_an_allocation_name_over_a_command_word(asked, line, allocation, command, user) -> None:
    assert run(["exec", *line.split()]) == 0
    (one,) = asked
    assert (one["AllocationName"], one["Command"], one.get("User", "")) == (allocation, command.split(), user)


@pytest.mark.parametrize(
    "line", ["wide db --nonsense ls", "wide db -u", "wide db --url http://127.0.0.1:9 ls"]
)
def test_exec_refuses_ineffective_options_after_the_allocation(asked, line: str) -> None:
    assert (run(["exec", *line.split()]), asked) == (2, [])


def test_ps_hides_ended_deployments_and_shows_owner_and_machine(asked, people, capsys) -> None:
    people.deploy(status="Failed")
    assert run(["ps"]) == 0
    head, line = capsys.readouterr().out.splitlines()
    assert head.split()[:5] == ["id", "name", "state", "owner", "machine"]
    assert re.search(r"wide +Running +bob +.*rack-7 of lab", line)
    assert run(["ps", "-a"]) == 0
    assert "Failed" in capsys.readouterr().out


@pytest.mark.parametrize(
    "line", ["ps -a", "ls", "ps wide", "get pods", "get bids", "get events", "get nodes"]
)
def test_lists_fit_100_columns(asked, people, capsys, line: str) -> None:
    row = people.deploy(status="Failed")
    type(row).objects.filter(pk=row.pk).update(name="n" * 60, reason="too long " * 30)
    type(row).objects.filter(name="wide").update(reason="too long " * 30)
    assert run(line.split()) == 0
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 100


def test_the_output_option_gives_json_or_whole_cells(asked, people, capsys) -> None:
    row = people.deploy(status="Failed")
    type(row).objects.filter(pk=row.pk).update(reason="r" * 200)
    assert run(["ls", "-o", "wide"]) == 0
    assert "r" * 200 in capsys.readouterr().out
    assert run(["ps", "-o", "json"]) == 0
    (item,) = json.loads(capsys.readouterr().out)["items"]
    assert {"node": "rack-7", "site_name": "lab"} in item["machines"]


@pytest.mark.parametrize("words", [[], ["run"], ["volumes", "list"], ["compose", "up"]])
def test_help_with_a_verb_prints_its_help(words: list[str], capsys) -> None:
    assert run([*words, "--help"]) == 0
    expected = capsys.readouterr().out
    assert run(["help", *words]) == 0
    assert capsys.readouterr().out == expected


SILENT = Refusal("timed_out", "the site did not answer in time")
LACKING = [
    Refusal("not_authorized", "not yours", status=403),
    Refusal("unknown_behavior", "none", status=404),
]


def refuse(monkeypatch: pytest.MonkeyPatch, method: str, begins: str, refusal: Refusal) -> None:
    """Let the site refuse the requests whose path begins so."""
    answer = getattr(Session, method)

    def refusing(session: Session, path: str, *payload: Any, **params: Any) -> Any:
        if path.startswith(begins):
            raise refusal
        return answer(session, path, *payload, **params)

    monkeypatch.setattr(Session, method, refusing)


@pytest.mark.parametrize("path", [LIST, SCHEDULES])
@pytest.mark.parametrize("refusal", [SILENT, *LACKING], ids=lambda one: one.code)
def test_ps_reports_list_errors_except_for_unsupported_lists(
    asked, monkeypatch, capsys, path, refusal
) -> None:
    refuse(monkeypatch, "call", path, refusal)
    told = refusal is SILENT
    assert (run(["ps"]) != 0, refusal.detail in capsys.readouterr().err) == (told, told)


@pytest.mark.parametrize("line", ["restart wide", "restart wide db", "logs wide --json"])
def test_command_fails_instead_of_guessing_allocations_when_the_site_times_out(
    asked, monkeypatch, capsys, line
) -> None:
    refuse(monkeypatch, "get", "/deployments/", SILENT)
    assert (run(line.split()), SILENT.detail in capsys.readouterr().err) == (EXIT_TIMED_OUT, True)


@pytest.mark.parametrize(
    "refusal", [SILENT, Refusal("site_down", "no site runs", status=503), *LACKING], ids=lambda one: one.code
)
def test_validate_reports_when_an_error_left_the_secrets_unchecked(
    asked, monkeypatch, capsys, tmp_path, refusal
) -> None:
    (tmp_path / "one.yaml").write_text(make_ensemble_with_secrets("KEY"))
    refuse(monkeypatch, "call", "/dms/node/deployment/secret/check", refusal)
    assert run(["validate", "one.yaml"]) == 0
    assert ("the secrets were not checked" in capsys.readouterr().err) is (refusal is SILENT)
