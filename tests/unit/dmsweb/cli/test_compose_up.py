"""`compose up --exit-code-from` ends when the site refuses to tell of the service, or to stop the project."""

import time
from typing import Any
from unittest.mock import Mock

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.compose import up


@pytest.mark.parametrize("refused", ["poll", "stop"])
def test_site_error_ends_log_following_and_is_raised(monkeypatch: pytest.MonkeyPatch, refused: str) -> None:
    session, refusal = Mock(interrupted=False), Refusal("busy", "try again", status=503)
    session.deployment.return_value = {"id": "abc", "status": "Running"}
    session.prepare_retry.return_value = False
    session.call.side_effect = refusal

    def endless_logs(verb: str, words: Any) -> None:
        assert verb == "logs"
        until = time.monotonic() + 5
        while not session.interrupted:
            assert time.monotonic() < until, "nothing ends the logs"
            time.sleep(0.01)
        raise KeyboardInterrupt

    monkeypatch.setattr(up, "invoke_command", endless_logs)
    monkeypatch.setattr(up, "_find_first_exit_code", Mock(side_effect=[refusal if refused == "poll" else 0]))
    with pytest.raises(Refusal, match="try again"):
        up._follow_logs_then_stop(session, "shop", [], {"tests"})
    session.output.log.assert_called_once_with("shop may still run")
