"""The Python API, against a real site."""

import asyncio
import json
import math
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest

from dmsweb.client import (
    Client,
    InvalidArgument,
    JobFailed,
    Progress,
    Refusal,
    RunOptions,
    WaitTimeout,
)
from dmsweb.client.transport import Transport
from tests.support.require import ROOT
from tests.support.site import Site

IMAGE = "dms.local/base:1"
SMALL = RunOptions(cpu=0.1, ram="32MiB", disk="16MiB", stop_timeout=0, queue=True)
TIMEOUT_S = 180


@pytest.fixture
def client(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.chdir(tmp_path)
    with Client(site.url, site.token, home=tmp_path / "laptop") as connected:
        yield connected


PROGRAM = f"""
import json, pathlib, signal, sys, threading
handlers = [signal.getsignal(number) for number in signal.Signals]
from dmsweb.client import Client

job = Client().run({IMAGE!r}, ["sh", "train.sh"], upload=".", results="out", **{SMALL!r})
lines = []
for line in job.logs(follow=True):
    lines.append(line)
    assert handlers == [signal.getsignal(number) for number in signal.Signals]
job.wait().download("out")
for thread in set(threading.enumerate()) - {{threading.main_thread()}}:
    thread.join({TIMEOUT_S / 2})
assert threading.active_count() == 1
assert not {{"click", "django", "dmsweb.cli"}} & set(sys.modules)
pathlib.Path("lines.json").write_text(json.dumps(lines))
"""


@pytest.mark.ci
def test_program_trains_in_its_folder_without_output_or_signal_handlers(site: Site, tmp_path: Path) -> None:
    (tmp_path / "train.sh").write_text(
        "test -e .env || mkdir out; echo 42 > out/model; echo é; echo; echo é; printf end"
    )
    (tmp_path / ".env").write_text("STAYS_AT_HOME=1")
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "DMS_URL": site.url, "DMS_TOKEN": site.token}
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert (process.stdout, process.returncode) == ("", 0), process.stderr
    assert not process.stderr
    assert json.loads((tmp_path / "lines.json").read_text()) == ["é", "", "é", "end"]
    assert (tmp_path / "out/model").read_text() == "42\n"


def test_volume_syncs_both_ways_inside_a_running_event_loop(site: Site, tmp_path: Path) -> None:
    source, back = tmp_path / "source", tmp_path / "back"
    source.mkdir()
    for name in ("data", "skipped.pyc"):
        (source / name).write_text("rows")
    messages: list[str] = []
    progress: list[Progress] = []

    async def run_cell() -> None:
        with Client(home=site.home, on_message=messages.append, on_progress=progress.append) as client:
            assert client.sync_to_volume(source, "api-data", exclude="*.pyc").total_bytes == 4
            client.run(IMAGE, "cp /v/data /v/copy", volumes="api-data:/v", **SMALL).wait(TIMEOUT_S)
            assert "copy" in [
                path for _, path in client.sync_from_volume("api-data", back, dry_run=True).changes
            ]
            assert not back.exists()
            client.sync_from_volume("api-data", back)
            assert client.invoke("/dms/node/volume/info", {"Name": "api-data"})["Name"] == "api-data"

    with ThreadPoolExecutor(1) as thread:  # a browser test may have left a loop in the main thread
        thread.submit(asyncio.run, run_cell()).result()
    assert {path.name: path.read_text() for path in back.iterdir()} == {"data": "rows", "copy": "rows"}
    assert messages[0].startswith("created the volume api-data")
    assert progress[-1] == Progress("syncing", 8, 8)


def test_failed_job_raises_and_keeps_its_log_and_results(client: Client, tmp_path: Path) -> None:
    script = "echo saved > /tmp/checkpoint; seq 5; echo broken >&2; exit 3"
    job = client.run(IMAGE, ["sh", "-c", script], results=["/tmp/checkpoint", "/tmp/model"], **SMALL)
    with pytest.raises(JobFailed) as failure:
        job.wait(TIMEOUT_S)
    assert (failure.value.code, failure.value.job, job.exit_code()) == ("job_failed", job, 3)
    assert job.wait(check=False).state == "Failed"
    assert list(job.logs(stream="stderr")) == ["broken"]
    assert list(job.logs(stream="stdout", tail=2, follow=True)) == ["4", "5"]
    assert job.download("/tmp/checkpoint", into="first") == [tmp_path / "first/checkpoint"]
    with pytest.raises(Refusal, match="/tmp/model") as refusal:
        job.download()
    assert refusal.value.code == "results_incomplete"
    assert Path("checkpoint").read_text() == Path("first/checkpoint").read_text() == "saved\n"
    with pytest.raises(InvalidArgument, match="into="):
        job.download("my-folder")


def test_compose_project_is_deployed_with_its_files(client: Client) -> None:
    service = {
        "image": IMAGE,
        "init": True,
        "cpus": 0.05,
        "mem_limit": "32m",
        "command": ["sh", "-c", "cat /greeting; exec sleep 600"],
        "volumes": ["./greeting:/greeting:ro"],
    }
    Path("greeting").write_text("hello\n")
    Path("compose.yaml").write_text(json.dumps({"services": {"web": service, "db": service}}))
    job = client.deploy(name="api-shop").wait(TIMEOUT_S)
    assert (job.name, job.state) == ("api-shop", "Running")
    assert next(job.logs("web", follow=True)) == "hello"
    with pytest.raises(InvalidArgument, match="db, web"):
        list(job.logs())
    job.delete(stop=True)
    assert job not in client.list(include_ended=True)


@pytest.mark.ci
def test_quiet_job_is_not_polled_and_its_end_is_announced(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dmsweb.client.waiting.RECHECK_S", math.inf)
    monkeypatch.setattr("dmsweb.client.waiting.HANDSHAKE_TIMEOUT_S", TIMEOUT_S)
    job = client.run(IMAGE, ["sh", "-c", "echo started; sleep 600"], **SMALL)
    assert next(job.logs(follow=True)) == "started"
    with (
        patch.object(Transport, "get", autospec=True, side_effect=Transport.get) as get,
        pytest.raises(WaitTimeout),
    ):
        job.wait(3)
    # At first, after subscribing, and at the timeout. The two last steps of the start may come late.
    assert get.call_count <= 5
    assert job.stop().ended


def test_end_of_an_array_is_announced(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dmsweb.client.waiting.RECHECK_S", math.inf)
    assert client.run(IMAGE, "true", array=range(2), **SMALL).wait().ended
