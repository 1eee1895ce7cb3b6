"""What has no effect is told before a node is asked for anything, and --strict refuses it."""

import json
from pathlib import Path
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.deploy import deploy
from tests.support.deployments import factories

ID = "a" * 64
IN_VAIN = "allocations.a.resources.disk.vendor"


@pytest.fixture
def file(tmp_path: Path) -> str:
    tree = factories.make_ensemble({"a": factories.make_allocation("service")})
    tree["allocations"]["a"]["resources"]["disk"]["vendor"] = "any"
    path = tmp_path / "vain.yaml"
    path.write_text(json.dumps(tree))
    return str(path)


def test_deploy_prints_warnings_before_submitting(
    file: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    said = []

    def call(session: Session, path: str, payload: dict[str, Any]) -> dict[str, Any]:
        said.append(capsys.readouterr().err)
        # A site of release 0.1 refuses members that it does not know.
        assert set(payload) == {"Ensemble"}
        return {"Status": "OK", "EnsembleID": ID}

    monkeypatch.setattr(Session, "call", call)
    deploy.main(["-f", file, "--json"], standalone_mode=False)
    assert f"{IN_VAIN}: has no effect" in said[0]
    answer = json.loads(capsys.readouterr().out)
    assert (answer["id"], answer["volumes"]) == (ID, [])
    assert [one["path"] for one in answer["warnings"]] == [IN_VAIN]


def test_strict_refuses_warnings_before_contacting_the_site(
    file: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Session, "call", lambda *asked: pytest.fail("a node was asked"))
    with pytest.raises(Refusal, match="vendor"):
        deploy.main(["-f", file, "--strict"], standalone_mode=False)
