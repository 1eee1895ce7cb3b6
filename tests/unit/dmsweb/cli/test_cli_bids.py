"""Bids, shares and sites on the command line, from what REST answers."""

import re
from typing import Any

import pytest

from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments import lists, plan, show
from dmsweb.cli.deployments.show import format_bid_fields, format_reason_sentence
from tests.support.web.remote_rows import SpreadDeployment

pytestmark = pytest.mark.ci


@pytest.fixture
def spread(people: Any, monkeypatch: pytest.MonkeyPatch) -> SpreadDeployment:
    """A deployment over two sites, and a command line that reads from this process as bob."""
    made = SpreadDeployment(people)
    client = people.client("bob")

    def get(session: Session, path: str, **params: Any) -> Any:
        answer = client.get(f"/api/v1{path}", params)
        assert answer.status_code == 200, answer.content
        return answer.json()

    monkeypatch.setattr(Session, "get", get)
    return made


def test_get_bids_shows_sites_costs_and_reasons_of_one_deployment(
    spread: SpreadDeployment, capsys: Any
) -> None:
    lists.get.main(["bids", "wide"], standalone_mode=False)
    text = capsys.readouterr().out
    for words in (
        "rack-7",
        "lab",
        "this site",
        "0.85",
        "rtt 0.25",
        "the least cost of 2 bids",
        "port 80 is taken",
    ):
        assert words in text
    assert "GPU memory is too small (141 GiB needed, 80 GiB available)" in text
    assert "4 of 4" in text
    lists.get.main(["bids", "wide", "--status", "refused"], standalone_mode=False)
    assert "1 of 1" in capsys.readouterr().out
    with pytest.raises(Exception, match="takes no DEPLOYMENT"):
        lists.get.main(["nodes", "wide"], standalone_mode=False)


def test_allocation_list_shows_node_and_site(spread: SpreadDeployment, capsys: Any) -> None:
    lists.get.main(["allocations", "wide"], standalone_mode=False)
    line = next(line for line in capsys.readouterr().out.splitlines() if line.startswith("db"))
    assert "rack-7" in line and "lab" in line


def test_deployment_list_shows_owner_and_resources(
    spread: SpreadDeployment, people: Any, capsys: Any
) -> None:
    people.deploy()
    lists.get.main(["deployments"], standalone_mode=False)
    line = next(line for line in capsys.readouterr().out.splitlines() if "of-bob" in line)
    assert re.search(r" bob +0\.5 +256 MiB", line)


def test_show_includes_the_parts_that_run_on_other_sites(spread: SpreadDeployment, capsys: Any) -> None:
    show.show.main(["wide"], standalone_mode=False)
    text = capsys.readouterr().out
    for words in ("rack-7 of lab", "In use", "no route to it"):
        assert words in text


def test_plan_shows_site_cost_and_reason(people: Any, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    amount = {"cpu_cores": 1.0, "ram_bytes": 1 << 30, "disk_bytes": 1 << 30, "gpus": []}
    placed = {
        "subject": "back",
        "peer": "rack-7",
        "site_name": "lab",
        "cost": 0.85,
        "why": {"message": "the least cost of 2 bids"},
        "allocations": ["db"],
        "ports": {"static": [], "dynamic": 0},
    }
    answer = {"placeable": True, "placements": [placed], "reasons": [], "allocations": []} | {
        "totals": dict.fromkeys(
            ("needed", "free", "allocated", "committed", "used_by_others", "onboarded"), amount
        )
    }
    monkeypatch.setattr(plan, "load_ensemble_text", lambda *_, **__: ("", []))
    monkeypatch.setattr(Session, "call", lambda session, path, payload: answer)
    plan.plan.main(["-f", "x"], standalone_mode=False)
    line = next(line for line in capsys.readouterr().out.splitlines() if line.startswith("back"))
    for words in ("rack-7", "lab", "0.85", "the least cost of 2 bids"):
        assert words in line


def test_reason_text_does_not_repeat_its_numbers() -> None:
    assert (
        format_reason_sentence({"message": "2 wanted, 1 free", "needed": "2", "available": "1"})
        == "2 wanted, 1 free"
    )
    row: dict[str, Any] = {
        "why": {},
        "reasons": [{"check": "cpu"}],
        "cost": None,
        "terms": {},
        "site_name": "",
    }
    assert (format_bid_fields(row)["why"], format_bid_fields(row)["cost"]) == ("cpu", "")
