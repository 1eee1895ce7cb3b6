"""A first start that is killed while it installs leaves no process behind, and the next one succeeds at once."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from tests.support.require import ROOT
from tests.support.services import wait_for

PACKAGE = "sqlparse"  # small, and needs no other
ENSURE = """
import sys
from pathlib import Path
from dmsweb.launch.environment import ensure_requirements
ensure_requirements(Path(sys.argv[1]), Path(sys.argv[2]), "requirements.txt")
"""
RUN_SLOW_STEP = """
from pathlib import Path
from dmsweb.launch.environment import _run_creation_step
_run_creation_step(Path(), "sleep", "600")
"""


def begin(command: Sequence[str], folder: Path) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(folder)}
    return subprocess.Popen(
        command, cwd=folder, env=environment, stderr=subprocess.PIPE, text=True, start_new_session=True
    )


def end(process: subprocess.Popen[str]) -> str:
    said = process.communicate(timeout=170)[1]
    assert process.returncode == 0, said
    return said


def kill_when(condition: Callable[[], object], process: subprocess.Popen[str]) -> None:
    """Kill a start, as it happens to one whose terminal closes, and wait for the one process that it waited for."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    (child,) = wait_for(
        lambda: condition() and children.read_text().split(),
        timeout_s=120,
        every_s=0.01,
        what="the installation",
    )
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    wait_for(lambda: not running(int(child)), what=f"the end of {child}")


def running(pid: int) -> bool:
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError:
        return False


def test_start_killed_while_installing_python_packages_does_not_block_the_next(tmp_path: Path) -> None:
    lock = (ROOT / "requirements.txt").read_text()
    one = re.search(rf"^{PACKAGE}==.*?(?=^\S)", lock, re.MULTILINE | re.DOTALL)
    assert one
    (tmp_path / "requirements.txt").write_text(one[0])
    folder = tmp_path / "environment"
    command = [sys.executable, "-c", ENSURE, str(folder), str(tmp_path)]
    # The environment has a Python by then, and no pip.
    kill_when((folder / "bin" / "python").exists, begin(command, ROOT))
    both = [begin(command, ROOT) for _ in range(2)]
    said = [end(process) for process in both]
    assert len([text for text in said if "waiting for another start" in text]) == 1
    assert len([text for text in said if "installing 1 locked" in text]) == 1
    subprocess.run([folder / "bin" / "python", "-c", f"import {PACKAGE}"], check=True)


def test_installing_process_ends_with_the_killed_start() -> None:
    """The real steps are so short that they would end in time by themselves."""
    with begin([sys.executable, "-c", RUN_SLOW_STEP], ROOT) as start:
        children = Path(f"/proc/{start.pid}/task/{start.pid}/children")

        def is_step_running() -> bool:
            return any(
                Path(f"/proc/{pid}/comm").read_text() == "sleep\n" for pid in children.read_text().split()
            )

        try:
            kill_when(is_step_running, start)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(start.pid, signal.SIGKILL)
