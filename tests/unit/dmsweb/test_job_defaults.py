"""`run`, the Python API and the form let a job use free disk, and turn off Python's output buffer."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.parse import parse_ensemble
from deployments.pages.form.draft import find_form_draft, start_draft
from dmsweb.cli.main import run
from dmsweb.client import Client
from dmsweb.client.single_task import SingleTask
from dmsweb.client.transport import Transport
from tests.support.deployments import factories

URL = "http://127.0.0.1:9"
UNBUFFERED = "PYTHONUNBUFFERED=1"


def parse_only_allocation(text: str) -> AllocationSpec:
    return parse_ensemble(text).require_ensemble().allocations["main"]


@pytest.fixture
def caller() -> dict[str, str]:
    """The site's response to /me/."""
    return {"release": "0.6.0"}


@pytest.fixture
def submitted(caller: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> Callable[[], AllocationSpec]:
    """Return a function that gives the allocation which was sent last."""
    call = Mock(return_value={"EnsembleID": "ab" * 32})
    monkeypatch.setattr(Transport, "call", call)
    monkeypatch.setattr(Transport, "get", Mock(return_value=caller))
    return lambda: parse_only_allocation(call.call_args.args[1]["Ensemble"])


def run_detached(*options: str) -> None:
    assert run(["--url", URL, "--token", "t", "--json", "run", "-d", *options, "image", "true"]) == 0


@pytest.mark.parametrize("disk", [None, "2GiB"])
def test_job_without_a_disk_size_may_use_free_disk(submitted: Any, disk: str | None) -> None:
    run_detached(*(["--disk", disk] if disk else []))
    from_command = submitted()
    Client(URL, "t").run("image", "true", disk=disk)
    for spec in (from_command, submitted()):
        assert spec.resources.uses_free_disk == (disk is None)
        assert spec.resources.disk_bytes == (2 << 30 if disk else 512 << 20)
        assert spec.workload.environment == (UNBUFFERED,)


@pytest.mark.parametrize(
    ("amounts", "elastic"), [({}, {"cpu", "ram"}), ({"cpu": 2}, {"ram"}), ({"ram": "1GiB"}, {"cpu"})]
)
def test_job_may_use_what_is_idle_unless_it_names_the_amount(
    submitted: Any, amounts: dict[str, Any], elastic: set[str]
) -> None:
    run_detached(*(f"--{name}={amount}" for name, amount in amounts.items()))
    from_command = submitted()
    Client(URL, "t").run("image", "true", **amounts)
    for resources in (from_command.resources, submitted().resources):
        assert {name for name, part in resources.details.items() if part["limit"] == "offer"} == elastic
        assert resources.cpu_centicores == (200 if "cpu" in amounts else 50)
        assert resources.ram_bytes == (1 << 30 if "ram" in amounts else 256 << 20)


def test_callers_own_value_of_pythonunbuffered_wins(submitted: Any, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("PYTHONUNBUFFERED=\n")
    for options in (["--env", "PYTHONUNBUFFERED="], ["--env-file", str(tmp_path / "env")]):
        run_detached(*options)
        assert submitted().workload.environment == ("PYTHONUNBUFFERED=",)


def test_default_name_of_a_script_has_no_line_break() -> None:
    task = SingleTask(
        executor="docker", image="a", command=["sh", "-c", "b\n\tc\n"], cpu=1, ram="1GiB", disk="1GiB"
    )
    assert task.build_ensemble()["metadata"]["name"] == "a sh -c b c"


def test_service_that_sleeps_gets_no_job_defaults(submitted: Any) -> None:
    run_detached("--sleep-after", "30m")
    assert not submitted().resources.uses_free_disk and not submitted().workload.environment


@pytest.mark.parametrize(
    ("template", "values", "is_job"),
    [
        ("pytorch", {"variables": "A=1"}, True),
        ("container", {"image": "python", "command": "python train.py"}, True),
        ("container", {"image": "nginx"}, False),
    ],
)
def test_form_gives_the_defaults_only_to_tasks(
    db: None, template: str, values: dict[str, str], is_job: bool
) -> None:
    owner = factories.make_owner()
    text = start_draft(owner, template).with_field_values(values).source()
    spec = parse_only_allocation(text)
    assert spec.resources.uses_free_disk == (UNBUFFERED in spec.workload.environment) == is_job
    assert ("out" in spec.results) == (template == "pytorch")
    reopened = find_form_draft(owner, text)
    assert reopened is not None and reopened.source() == text
