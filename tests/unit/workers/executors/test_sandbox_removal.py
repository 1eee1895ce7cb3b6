"""A sandbox whose removal was interrupted is still listed, so that the next comparison removes its files."""

import os

import pytest

from node.workers.stopping import Interrupted
from workers.executors.process.state import ExecutionFolder


def test_request_outlasts_the_files_of_the_workload(tmp_path, monkeypatch):
    folder, unlink = ExecutionFolder(tmp_path), os.unlink
    folder.write("request.json", {"allocation_id": "web"})
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "data").touch()

    def interrupt_at_data(name, **options):
        if name == "data":
            raise Interrupted
        unlink(name, **options)

    with monkeypatch.context() as patch, pytest.raises(Interrupted):
        patch.setattr(os, "unlink", interrupt_at_data)
        folder.remove()

    assert folder.request
    folder.remove()
    assert not folder.exists
