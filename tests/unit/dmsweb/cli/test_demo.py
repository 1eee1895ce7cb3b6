"""The demo chooses an executor that works, or names one step that helps."""

from __future__ import annotations

import os

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.launch.demo import DOCKER_FOR_USER, _executor
from workers.executors.docker.engine import INSTALL_HINT
from workers.executors.process.cgroups import DELEGATE, ONLY_ROOT


@pytest.mark.parametrize(
    ("for_docker", "for_sandbox", "step"),
    [
        (INSTALL_HINT, ONLY_ROOT, DOCKER_FOR_USER),
        (INSTALL_HINT, DELEGATE, DELEGATE),
        ("Join the group.", DELEGATE, "Join the group"),
    ],
)
def test_a_user_without_an_executor_gets_one_step(
    monkeypatch: pytest.MonkeyPatch, for_docker: str, for_sandbox: str, step: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    said: list[str] = []
    with pytest.raises(Refusal) as refused:
        _executor(
            {"docker": {"hint": for_docker}, "process": {"hint": for_sandbox}}, said.append, was_running=False
        )
    assert refused.value.hint.partition("; then run ")[0] == step
    assert not said
