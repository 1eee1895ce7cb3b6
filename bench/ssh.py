"""A repeated `ssh NAME.dms true` with the block of `ssh-config`, in turns with `docker exec` in the same container.

The first command starts the shared connection, and takes 1.4 s.
"""

import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from bench.result import Result
from bench.site import BenchSite

BAR, ROUNDS = 2.0, 41
# The container has a whole core, because its limit also slows the engine's start of a command inside it.
WORKSPACE = ("--image", "dms.local/base:1", "--name", "box", "--cores", "1", "--ram", "1", "--disk", "1")


def _time_command(*argv: str) -> float:
    started_at = time.monotonic()
    subprocess.run(argv, check=True, stdin=subprocess.DEVNULL, capture_output=True)
    return time.monotonic() - started_at


def run() -> list[Result]:
    """Measure the first command, and the median of the following ones."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-ssh-") as name, BenchSite(Path(name, "home")) as site:
        site.onboard()
        site.cli("ssh-config", "--file", f"{name}/config")
        site.cli("template", "deploy", "workspace", *WORKSPACE, "--wait")
        try:
            deployment = site.cli("ps", "--quiet").strip()
            listing = ["docker", "ps", "--quiet", "--filter", f"label=dms.deployment={deployment}"]
            (container,) = subprocess.check_output(listing, text=True).split()
            ssh = ("ssh", "-F", f"{name}/config", "box.dms", "true")
            first_s = _time_command(*ssh)
            pairs = [
                (_time_command(*ssh), _time_command("docker", "exec", container, "true"))
                for _ in range(ROUNDS)
            ]
        finally:
            site.cli("delete", "box", "--stop", "--volumes")
    ours_s, floor_s = map(statistics.median, zip(*pairs, strict=True))
    return [
        Result("the first ssh", first_s, floor_s, "s"),
        Result.at_most(BAR, "a repeated ssh", ours_s, floor_s, "s"),
    ]
