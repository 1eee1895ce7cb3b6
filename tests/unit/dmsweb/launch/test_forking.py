"""Processes forked from a loaded one are the supervisor's own, as if it had started them."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.launch.processes.forking import ForkServerClient
from tests.support.require import ROOT

pytestmark = pytest.mark.ci

LOADED = """
import os, socket
from dmsweb.launch.processes.forking import serve_fork_requests
{before}
serve_fork_requests(socket.socket(fileno=int(os.environ["DMS_FORK_FD"])))
"""
PROGRAM = """
import json, os, sys
with os.fdopen(int(os.environ["WORD_FD"])) as file:
    word = file.read()
print(json.dumps([word, os.environ["COLOUR"], os.getppid(), os.getpgid(0) == os.getpid(), sys.argv[1:]]))
sys.exit(3)
"""


@pytest.fixture
def forkable(tmp_path, request):
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    environment = {
        **os.environ,
        "PYTHONPATH": f"{ROOT}:{tmp_path}",
        "DMS_FORK_FD": str(theirs.fileno()),
    }
    code = LOADED.format(before=getattr(request, "param", ""))
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-c", code], env=environment, pass_fds=[theirs.fileno()], cwd=tmp_path
        )
    found = ForkServerClient(ours)
    yield found
    found.close()
    assert process.wait(60) == 0


def started(forkable: ForkServerClient, folder: Path):
    reader, writer = os.pipe()
    os.write(writer, b"hello")
    os.close(writer)
    with (folder / "log").open("ab") as log:
        try:
            return forkable.start(
                "dms-program", ["program", "--loud"], {"COLOUR": "blue"}, log.fileno(), {"WORD_FD": reader}
            )
        finally:
            os.close(reader)


def test_forked_program_becomes_a_child_of_the_requesting_process(forkable, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    for _ in range(3):
        process = started(forkable, tmp_path)
        assert process is not None
        assert (process.wait(), process.poll()) == (3, 3)
    lines = (tmp_path / "log").read_text().splitlines()
    assert [json.loads(line) for line in lines] == [["hello", "blue", os.getpid(), True, ["--loud"]]] * 3


def test_forked_process_has_its_own_process_name(forkable, tmp_path):
    (tmp_path / "program.py").write_text("import psutil\nprint(psutil.Process().name())\n")
    assert started(forkable, tmp_path).wait() == 0
    assert (tmp_path / "log").read_text() == "dms-program\n"


def test_forked_process_can_be_terminated(forkable, tmp_path):
    (tmp_path / "program.py").write_text("import time\nprint('up', flush=True)\ntime.sleep(600)\n")
    process = started(forkable, tmp_path)
    assert process is not None
    assert process.poll() is None
    process.terminate()
    assert process.wait() == -15


@pytest.mark.parametrize(
    "forkable",
    ["import threading, time; threading.Thread(target=time.sleep, args=(1,)).start()"],
    indirect=True,
)
def test_process_with_threads_refuses_to_fork(forkable, tmp_path):
    assert started(forkable, tmp_path) is None
