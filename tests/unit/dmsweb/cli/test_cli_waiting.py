"""A command that waits says for what."""

from __future__ import annotations

from types import SimpleNamespace

from dmsweb.cli.common.output import Output
from dmsweb.cli.deployment import waiting


def test_long_step_is_reported_every_nine_seconds(monkeypatch, capsys):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: clock.now))
    rows = {"/allocations/": [{"name": "web", "status": "pending", "progress": "pulling its image: 40 %"}]}
    site = SimpleNamespace(
        output=Output(),
        pages=lambda path, **_: rows.get(path, []),
        deployment=lambda _: {"status": "Provisioning", "only_tasks": False, "reason": ""},
    )
    steps = waiting.EventPrinter(site, "0123abcd")
    for second in range(20):
        clock.now = float(second)
        steps.print_new_events()
    assert capsys.readouterr().err.splitlines() == [
        f"  after {seconds} s: web: pulling its image: 40 %" for seconds in (9, 18)
    ]
