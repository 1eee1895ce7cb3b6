"""Commands change only what their options name, and ask before an unchanged service loses files."""

import io
import sys
from typing import Any

import click
import pytest

from capabilities.rules.refusal import Refusal
from deployments.rules.overrides import Setting
from dmsweb.cli.common.deploy_options import SETTING_BY_OPTION, build_reset_fields
from dmsweb.cli.common.session import Session
from dmsweb.cli.main import run
from dmsweb.cli.updates.updates import confirm_discarding_files

pytestmark = pytest.mark.ci


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_every_setting_can_be_reset() -> None:
    fields = build_reset_fields(
        [*SETTING_BY_OPTION, "own-machines"], on="", own_machines=False, max_runtime=None
    )
    assert fields == {"Reset": list(Setting), "Machines": "any"}


def test_option_and_its_reset_exclude_each_other() -> None:
    with pytest.raises(click.UsageError, match="either --on or --reset on"):
        build_reset_fields(["on"], on="gpu-pc", own_machines=False, max_runtime=None)


def test_discarding_files_needs_yes_or_an_answer_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "stderr", Terminal())
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    confirm_discarding_files(Session(yes=True), ["db"])
    confirm_discarding_files(Session(), [])
    with pytest.raises(Refusal, match="db wrote outside volumes") as refused:
        confirm_discarding_files(Session(), ["db"])
    assert "--yes" in refused.value.hint
    monkeypatch.setattr(sys, "stdin", Terminal("y\nn\n"))
    confirm_discarding_files(Session(), ["db"])
    with pytest.raises(Refusal, match="nothing is changed"):
        confirm_discarding_files(Session(), ["db"])


@pytest.mark.parametrize(("name", "level"), [("bob", "manage"), ("carol", "see")])
def test_share_without_a_level_keeps_the_current_one(
    monkeypatch: pytest.MonkeyPatch, name: str, level: str
) -> None:
    payloads = []

    def call(session: Session, path: str, payload: dict[str, Any]) -> dict[str, Any]:
        payloads.append(payload)
        return {"Shared": [{"Name": "bob", "Team": False, "Level": "manage"}]}

    monkeypatch.setattr(Session, "call", call)
    assert run(["deployments", "share", "shop", name]) == 0
    assert payloads[-1] == {"ID": "shop", "With": name, "Level": level}
