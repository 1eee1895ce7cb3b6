"""The search for the files that a script has written outside its project."""

from unittest.mock import MagicMock

import pytest

from workers.docker import stray_paths
from workers.docker.job_init.stray_files import MARKER
from workers.executors.base import StrayPaths


def test_many_links_cost_a_bounded_number_of_engine_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    engine, fetch_link_target = MagicMock(), MagicMock()
    links = [f"/link-{number}" for number in range(3 * stray_paths.PLACES_MAX)]
    engine.fetch.return_value = [{"Path": path, "Kind": stray_paths.ADDED} for path in ("/data", *links)]
    fetch_link_target.side_effect = lambda _, __, path: {MARKER: None, "/data": ""}.get(path, "/etc")
    monkeypatch.setattr(stray_paths, "_fetch_link_target", fetch_link_target)

    assert stray_paths.find_stray_paths(engine, {"Id": "job"}, []) == StrayPaths(("/data",), has_more=True)
    assert fetch_link_target.call_count <= stray_paths.PLACES_MAX + 1
