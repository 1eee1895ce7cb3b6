"""The verb resources: the ledger, and beside it what others use of the machine."""

from typing import Any

import pytest
from django.utils import timezone

from dmsweb.cli.common.session import Session
from dmsweb.cli.machines import machine
from node.actors.registry import REGISTRY, Call
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.node.hardware import GIB, FixedProbe, make_node

AMOUNT = {"cpu_cores": 1.0, "ram_bytes": 1 << 30, "disk_bytes": 1 << 30, "gpus": []}
NAMES = ("onboarded", "committed", "allocated", "volumes", "free", "used_by_others")


def test_resources_lists_usage_by_other_programs_below_the_ledger(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def get(session: Session, path: str, **params: Any) -> dict[str, Any]:
        if path == "/nodes/":
            return {"items": [{"id": "n"}]}
        return dict.fromkeys(NAMES, AMOUNT) | {"used_by_others": AMOUNT | {"cpu_cores": 0.25}}

    monkeypatch.setattr(Session, "get", get)
    machine.resources.main([], standalone_mode=False)
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition("  ")[0] for line in lines[1:]] == [name.replace("_", " ") for name in NAMES]
    assert "0.25" in lines[-1]


@pytest.fixture
def machine_node(monkeypatch: pytest.MonkeyPatch, db: None) -> Node:
    """A machine with 4 cores and 16 GiB, whose behaviors the command line invokes in this process."""
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    node = make_node(onboard=False)

    def call(session: Session, path: str, payload: dict[str, Any]) -> dict[str, Any]:
        entry = REGISTRY.entries[path]
        asked = Call(invoker=node.identity, node=node, now=timezone.now())
        return entry.handler(asked, entry.request.model_validate(payload)).wire()

    monkeypatch.setattr(Session, "call", call)
    return node


def _onboarded(*arguments: str) -> tuple[int, int, int]:
    """Run `onboard`; return the cores, and the GiB of memory and disk, that the machine then offers."""
    machine.onboard.main(["--no-gpu", *arguments], standalone_mode=False)
    row = Onboarding.objects.get()
    return row.cpu_centicores // 100, row.ram_bytes // GIB, row.disk_bytes // GIB


def test_onboarding_offers_half_the_machine_and_keeps_omitted_values(
    machine_node: Node, capsys: pytest.CaptureFixture[str]
) -> None:
    half = _onboarded()
    assert half == (2, 8, 50)
    assert "onboarded: 2 cores, 8 GiB of memory, 50 GiB of disk, no GPU" in capsys.readouterr().out
    assert _onboarded("--cpu", "3", "--disk", "20GiB") == (3, 8, 20)
    assert _onboarded("--ram", "6GiB") == (3, 6, 20)
