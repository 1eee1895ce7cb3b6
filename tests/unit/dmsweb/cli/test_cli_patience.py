"""Long work goes on after each break, as long as it gets further."""

from types import SimpleNamespace

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.client import retry


@pytest.mark.parametrize(("advances", "expected"), [(0, 2), (3, 4)])
def test_retry_timeout_starts_at_the_first_failure(
    monkeypatch: pytest.MonkeyPatch, advances: int, expected: int
) -> None:
    tries: list[None] = []
    clock = SimpleNamespace(monotonic=lambda: len(tries) * 2 * retry.RETRY_TIMEOUT_S, sleep=lambda _: None)
    monkeypatch.setattr(retry, "time", clock)

    def work() -> None:
        tries.append(None)
        raise Refusal("connection_lost", "it broke")

    with pytest.raises(Refusal):
        retry.retry_while_unreachable(work, lambda: min(len(tries), advances))
    assert len(tries) == expected
