"""`run` without a site: the options become an ensemble that validates, or a sentence."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.shorthand import ShorthandError
from deployments.formats.input_report import InputReportFilter, format_input_report
from dmsweb.cli.common.session import Session
from dmsweb.cli.files.stdin import SharedInput, has_input
from dmsweb.cli.main import run
from dmsweb.client.env_files import resolve_env_options
from dmsweb.client.single_task import (
    SingleTask,
    dump_escaped_ensemble,
    parse_port_option,
    parse_volume_option,
)


def single(**changes) -> SingleTask:
    given: dict[str, Any] = {
        "executor": "docker",
        "image": "dms.local/base:1",
        "command": ["true"],
        "cpu": 0.5,
    }
    return SingleTask(**(given | {"ram": "64MiB", "disk": "64MiB"} | changes))


def test_run_options_all_appear_in_the_ensemble():
    tree = single(
        gpus="2", environment=["A=1"], ports=["53/udp", "20000:80"], volumes=["data:/d:ro"], name="mine"
    ).build_ensemble()
    ensemble = parse_ensemble(json.dumps(tree)).require_ensemble()
    spec, node = ensemble.allocations["main"], ensemble.nodes["here"]
    assert (spec.type, len(spec.resources.gpus), spec.resources.ram_bytes) == ("task", 2, 64 << 20)
    assert spec.workload.document()["environment"] == ["A=1", "PYTHONUNBUFFERED=1"]
    assert [(p.public, p.private, p.protocol) for p in node.ports] == [(0, 53, "udp"), (20000, 80, "tcp")]
    assert (spec.volumes[0].src, spec.volumes[0].read_only) == ("data", True)
    assert ensemble.metadata["name"] == "mine"


@given(st.lists(st.text(st.characters(codec="utf-8", categories=("L", "N", "P", "S", "Zs"))), min_size=1))
def test_command_arguments_are_passed_unchanged(words):
    # Only a template's mark is refused, as everywhere in ensembles.
    if any("{{" in word or "{$" in word for word in words):
        return
    parsed = parse_ensemble(dump_escaped_ensemble(single(command=words).build_ensemble()))
    assert parsed.require_ensemble().allocations["main"].workload.document()["cmd"] == words


def test_variables_come_from_options_files_and_the_caller(tmp_path):
    file = tmp_path / "env"
    file.write_text(
        "A=1\nB='$HOME'  # as compose reads it\nC=${FROM}-c\nexport D=\"x y\"\nE=${secret:KEY}\nG\n"
    )
    environ = {"FROM": "here", "F": "f=f", "G": "g"}
    found = resolve_env_options(["A=2", "F"], [str(file)], environ)
    assert found == ["A=2", "B=$HOME", "C=here-c", "D=x y", "E=${secret:KEY}", "G=g", "F=f=f"]
    for names, text, said in (
        (["MISSING"], "", "--env MISSING: it is not set here"),
        ([], "A B=1", "line 1"),
        ([], "\nA=${NO}", "NO is not set"),
    ):
        file.write_text(text)
        with pytest.raises(ShorthandError, match=said):
            resolve_env_options(names, [str(file)], environ)
    file.write_text("A=1\nPASSWORD=sésame\n", encoding="cp1252")
    with pytest.raises(ShorthandError, match="line 2: byte 0xe9 is not UTF-8; save the file as UTF-8"):
        resolve_env_options([], [str(file)], environ)
    with pytest.raises(ShorthandError, match="No such file"):
        resolve_env_options([], ["/nowhere"], {})


@pytest.mark.parametrize(("read_bytes", "offset"), [(None, 2), (0, 2), (3, 5), (10**18, 6)])
def test_file_is_left_where_the_command_has_stopped_reading(tmp_path, read_bytes, offset):
    (tmp_path / "seeds").write_text("1\n2\n3\n")
    with (tmp_path / "seeds").open("rb", buffering=0) as file:
        file.seek(2)
        shared = SharedInput(file.fileno())
        assert [shared.read(3), shared.read(3), shared.read(3)] == [b"2\n3", b"\n", b""]
        assert (shared.release(read_bytes), file.tell()) == (0, offset)


def test_pipe_loses_what_was_sent_but_nothing_after_the_end():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb", 0) as rest, os.fdopen(writing, "wb", 0) as writer:
        shared = SharedInput(reading)
        writer.write(b"1\n2\n")
        assert (shared.read(100), shared.release(1)) == (b"1\n2\n", 3)
        writer.write(b"3\n")
        assert (shared.read(100), rest.read(100)) == (b"", b"3\n")


@pytest.mark.parametrize("size", [1, 2, 7, 100])
def test_report_about_input_is_taken_out_of_chunks_of_any_size(size):
    own = b"\x1b[1mbold\x1b]dms-input-read;x\x07 \x1b"
    stream, report = own + format_input_report(120) + own, InputReportFilter()
    chunks = [report.remove_report(stream[start : start + size]) for start in range(0, len(stream), size)]
    assert (b"".join(chunks) + report.flush(), report.read_bytes) == (own + own, 120)


def test_only_a_pipe_or_a_nonempty_file_counts_as_input(tmp_path):
    (tmp_path / "empty").touch()
    (tmp_path / "full").write_text("x")
    for name, there in (("/dev/null", False), (tmp_path / "empty", False), (tmp_path / "full", True)):
        with Path(name).open("rb", buffering=0) as file:
            assert has_input(file.fileno()) is there
            file.read()
            assert has_input(file.fileno()) is False
    reading, writing = os.pipe()
    assert has_input(reading) is True  # something may come
    os.write(writing, b"x")
    os.close(writing)
    assert has_input(reading) is True
    os.read(reading, 9)
    assert has_input(reading) is False
    os.close(reading)
    assert has_input(reading) is False


@pytest.mark.parametrize("text", ["", "a", "1:2:3", "80/sctp", "x:80"])
def test_invalid_port_option_is_refused_with_the_syntax(text):
    with pytest.raises(ShorthandError, match="PRIVATE"):
        parse_port_option(text)


@pytest.mark.parametrize("text", ["", "data", "data:d", ":/d", "data:/d:x"])
def test_invalid_volume_option_is_refused_with_the_syntax(text):
    with pytest.raises(ShorthandError, match="NAME:/path"):
        parse_volume_option(text)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ([], "the image is missing"),
        (["--executor", "process"], "the command is missing"),
        (["-d", "--rm", "x"], "--detach"),
        (["-e", "X", "x"], "KEY=VALUE"),
    ],
)
def test_invalid_run_arguments_exit_2_with_a_message(capsys, arguments, said):
    assert run(["run", *arguments]) == 2
    assert said in capsys.readouterr().err


def test_client_failures_exit_125(capsys, tmp_path):
    assert run(["run", "--home", str(tmp_path), "dms.local/base:1", "--", "true"]) == 125
    assert "./dms up" in capsys.readouterr().err


def test_queue_and_deadline_options_are_sent_to_the_site(monkeypatch):
    asked = []

    def call(session, path, payload):
        asked.append(payload)
        return {"EnsembleID": "ab" * 32, "Ask": ""}

    monkeypatch.setattr(Session, "call", call)
    assert run(["run", "--detach", "--queue", "--deadline", "10m", "--disk", "1", "image", "--", "true"]) == 0
    assert (asked[-1]["Queue"], asked[-1]["DeadlineSeconds"]) == (True, 600)


def test_vm_start_sends_price_agreement_only_when_the_site_asks(monkeypatch, capsys):
    asked = []

    def call(session, path, payload):
        asked.append(payload)
        if len(asked) > 1 and "Agreed" not in payload:
            raise Refusal("price_above_limit", "it costs 2 EUR an hour; your limit is 1 EUR an hour")
        return {"EnsembleID": "ab" * 32}

    monkeypatch.setattr(Session, "call", call)
    start = ["vm", "start", "debian-12", "--detach"]
    assert [run([*start, "--yes"]), run(start)] == [0, 1]
    assert "not deployed: it costs 2 EUR an hour" in capsys.readouterr().err
    assert run([*start, "--yes"]) == 0
    assert [one.get("Agreed") for one in asked] == [None, None, None, True]
