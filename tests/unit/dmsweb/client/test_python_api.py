"""The parts of the Python API that need no site: arguments, logins, outages and prices."""

import inspect
import json
import random
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import dmsweb.client
from deployments.arrays.rules.tasks import ArrayTaskSet
from dmsweb.client import Client, Dependency, Job, JobArray, Refusal, RunOptions
from dmsweb.client.arguments import format_grid, format_indices
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from node.profile.rules.money import ABOVE_LIMIT
from tests.support.require import ROOT


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """An address that refuses connections."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DMS_URL", raising=False)
    monkeypatch.delenv("DMS_TOKEN", raising=False)
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ({"upload": "missing"}, "usage", "not a folder"),
        ({"upload": ""}, "usage", "not a folder"),
        ({"on": ""}, "usage", "name is empty"),
        ({"command": "echo 'open"}, "usage", "list of words"),
        ({"command": "prepare && train"}, "usage", "sh -c 'prepare && train'"),
        ({"entrypoint": "train > log"}, "usage", "entrypoint: '>' needs a shell"),
        ({"command": b"ls"}, "usage", "list of words"),
        ({"command": ["train", None]}, "usage", "each word"),
        ({"command": ["a\0"]}, "usage", "NUL"),
        ({"upload": True}, "usage", "one folder"),
        ({"results": "*.pt"}, "usage", "patterns"),
        ({"results": "~/out"}, "usage", "not expanded"),
        ({"results": "out:here"}, "usage", "download"),
        ({"results": {"out": "here"}}, "usage", "list of texts"),
        ({"env": ["A=1"]}, "usage", "dictionary"),
        ({"gpu": "cuda:0"}, "usage", "names no GPUs"),
        ({"shm_size": 2}, "usage", "2 bytes"),
        ({"workdir": "src"}, "usage", "absolute path"),
        ({"accept_price": "no"}, "usage", "True or False"),
        ({"max_runtime": "soon"}, "usage", "'10m'"),
        ({"move_after": 0}, "usage", "at least 1 s"),
        ({"after": [None]}, "usage", "no job"),
        ({"grid": {"RATE": None}}, "usage", "list of values"),
        ({"disk": 0}, "invalid_ensemble", "positive"),
        ({"env": {"KEY": None}}, "usage", "KEY is None"),
        ({"volumes": "data"}, "usage", "volume"),
        ({"deadline": float("inf")}, "usage", "finite"),
        ({"retries": 2}, "usage", "need a grid"),
        ({"grid": {}}, "usage", "empty"),
        ({"grid": {"RATE": "0.1"}}, "usage", "list of values"),
        ({"grid": {"RATE": []}}, "invalid_array", "no values"),
        ({"array": range(0)}, "usage", "indices"),
        ({"after": Dependency("first", mount="in")}, "usage", "absolute"),
        ({"ram": "plenty"}, "invalid_ensemble", "ram"),
    ],
)
def test_wrong_arguments_are_refused_before_any_request(
    url: str, options: dict[str, Any], code: str, text: str
) -> None:
    with pytest.raises(Refusal, match=text) as refusal:
        Client(url, "token").run("alpine", **options)
    assert refusal.value.code == code


def test_arguments_of_other_python_types_reach_the_request(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    post = Mock()
    monkeypatch.setattr(Client, "_submit_job", post)
    monkeypatch.setattr("dmsweb.client.client.Submitter", Mock())
    run: Any = Client(url, "token").run
    run(
        "alpine", [Path("train"), 3, b"x"], disk=2, user=0, gpu=True, ports=8080, workdir=Path("/src"),
        volumes=None, deadline="10m", max_runtime=timedelta(hours=1), stop_timeout="30s",
    )  # fmt: skip
    _, request = post.call_args.args
    allocation = json.loads(request["Ensemble"])["allocations"]["main"]
    expected = {
        "cmd": ["train", "3", "x"],
        "user": "0",
        "working_directory": "/src",
        "stop_grace_period": "30s",
    }
    assert {name: allocation["execution"][name] for name in expected} == expected
    assert len(allocation["resources"]["gpus"]) == 1
    assert (request["DeadlineSeconds"], request["MaxRuntimeSeconds"]) == (600, 3600)


def test_saved_token_is_sent_only_to_its_own_site(url: str, tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="login URL"):  # the hint is part of the traceback
        Client(home=tmp_path)
    SavedLogin(url, "secret").save(Home(tmp_path))
    assert repr(Client(home=tmp_path)) == f"<Client {url}>"
    with pytest.raises(Refusal, match="needs a token"):
        Client(f"{url}/other", home=tmp_path)


@pytest.mark.parametrize(
    ("status", "outage_timeout", "timeout", "goes_on"),
    [(502, 600, None, True), (502, 0, None, False), (502, 600, 0, False), (404, 600, None, False)],
)
def test_wait_survives_an_outage_only_within_its_limits(
    url: str,
    monkeypatch: pytest.MonkeyPatch,
    status: int,
    outage_timeout: int,
    timeout: int | None,
    goes_on: bool,
) -> None:
    completed = {"id": "abc", "status": "Completed", "outcome": "completed"}
    monkeypatch.setattr(
        Transport, "get", Mock(side_effect=[{"id": "abc"}, SiteRefusal({}, status), completed])
    )
    job = Client(url, "token", outage_timeout=outage_timeout).get("abc")
    if goes_on:
        assert job.wait(timeout).ended
    else:
        with pytest.raises(Refusal, match=str(status)):
            job.wait(timeout)


def test_failed_job_traceback_includes_a_hint_on_how_to_resume(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed = {"id": "abc", "name": "train", "status": "Failed", "reason": "disk limit"}
    monkeypatch.setattr(Transport, "get", Mock(return_value=failed | {"reasons": [{"hint": "start it"}]}))
    with pytest.raises(Refusal, match="hint: start it"):
        Client(url, "token").get("abc").wait()


def test_price_above_the_limit_is_refused_before_the_upload_unless_accepted(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = Mock(side_effect=[{"Ask": "2 EUR"}, Refusal(ABOVE_LIMIT, "2 EUR"), {"EnsembleID": "abc"}])
    monkeypatch.setattr(Transport, "call", call)
    with pytest.raises(Refusal, match="accept_price=True"):
        Client(url, "token").run("alpine", upload=".")
    assert Client(url, "token").run("alpine", accept_price=True).id == "abc"
    assert call.call_args.args[1].keys() == {"Ensemble", "Agreed"}


def test_site_reads_grids_and_ranges_as_they_were_given() -> None:
    generator = random.Random(1)
    for _ in range(200):
        values = ["".join(generator.choices(' ,"\\=aé', k=generator.randrange(5))) for _ in range(3)]
        assert ArrayTaskSet.parse("", None, format_grid({"A": values})).grid.axes == [("A", values)]
        if indices := range(generator.randrange(20), generator.randrange(20), generator.choice([-3, 1, 4])):
            assert list(ArrayTaskSet.parse(format_indices(indices, 2)).lines) == sorted(indices)


@pytest.mark.parametrize(("path", "local"), [("a/out/", "a/out"), ("/srv/out", "out"), ("../../out", "out")])
def test_results_stay_inside_the_chosen_folder(tmp_path: Path, path: str, local: str) -> None:
    assert ResultMapping.for_folder(path, tmp_path).here == tmp_path / local


def test_types_and_manual_cover_the_public_names() -> None:
    parameters = set(inspect.signature(Client.run).parameters) - {"self", "image", "command"}
    assert parameters == {*RunOptions.__annotations__, "grid", "array", "max_parallel", "retries"}
    assert [getattr(dmsweb.client, name).__name__ for name in dmsweb.client.__all__] == dmsweb.client.__all__
    methods = {name for owner in (Client, Job, JobArray) for name in vars(owner) if not name.startswith("_")}
    documented = set(re.findall(r"`(\w+)", (ROOT / "docs/jobs/python.md").read_text(encoding="utf-8")))
    assert {*parameters, *methods, *dmsweb.client.__all__} - documented == set()


def test_command_line_starts_without_loading_the_api() -> None:
    program = "import sys, dmsweb.cli.main; assert not {'dmsweb.client.client', 'urllib3'} & set(sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0
