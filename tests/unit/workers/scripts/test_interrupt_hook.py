"""A Python of a script's environment gets SIGINT for Ctrl-C, unless it handles only SIGTERM."""

import subprocess
import sys
from pathlib import Path

import pytest

from workers.scripts.installer.job_environment import install_interrupt_hook

pytestmark = pytest.mark.ci

SCRIPT = """
import asyncio, os, signal, site, sys, time
site.addsitedir(sys.argv[1])
signal.signal(signal.SIGINT, signal.default_int_handler)
for name in sys.argv[3:]:
    signal.signal(signal.Signals[name], lambda number, _: sys.exit(signal.Signals(number).name))

def press():
    os.kill(os.getpid(), signal.SIGRTMAX)
    time.sleep(30)

async def press_in_loop():
    press()

asyncio.run(press_in_loop()) if sys.argv[2] == "asyncio" else press()
"""


@pytest.mark.parametrize(
    ("words", "last_line"),
    [
        ("plain", "KeyboardInterrupt"),
        ("plain SIGTERM", "SIGTERM"),
        ("plain SIGTERM SIGINT", "SIGINT"),
        ("asyncio SIGTERM", "SIGTERM"),
    ],
)
def test_script_gets_the_signal_that_it_handles(tmp_path: Path, words: str, last_line: str) -> None:
    install_interrupt_hook(tmp_path)
    command = [sys.executable, "-Sc", SCRIPT, str(tmp_path), *words.split()]
    assert subprocess.run(command, capture_output=True, text=True).stderr.splitlines()[-1] == last_line
