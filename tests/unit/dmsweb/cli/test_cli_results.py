"""The hints about results after a wait for a deployment."""

from types import SimpleNamespace
from typing import Any

import pytest

from dmsweb.cli.common.output import Output
from dmsweb.cli.deployments.waiting import print_result_hints


@pytest.mark.parametrize(("said", "whole"), [("there is no /b", True), ("1 file of /a is missing", False)])
def test_wait_distinguishes_lost_results_from_results_never_written(
    said: str, whole: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    facts = {"kind": "absent" if whole else "lost", "path": ""}
    event = {
        "allocation_id": "x.job",
        "data": {"places": ["/a; reboot"], "left_out": [said], "omissions": [facts]},
    }
    session: Any = SimpleNamespace(output=Output(), pages=lambda *_, **params: [event])
    assert print_result_hints(session, {"id": "0123abcd", "status": "Completed"}) is whole
    assert f"cp '0123abcd/job:/a; reboot' .\nresults of job: {said}\n" in capfd.readouterr().err
