"""The home's own Redis where no supervisor runs it: it runs while any process of the site runs, and ends with the last.

Whoever holds the lock run/redis.lock runs Redis: a supervisor, or a keeper. Each process of the site starts a keeper,
`python -m dmsweb.launch.keeper FILE`, where FILE is that process' record in run/members/. One keeper gets the lock. The
others wait for it while their own process runs, so Redis comes back even if that keeper or the supervisor is killed.

Standard library only.
"""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import IO

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.product import DMS
from dmsweb.home import Home
from dmsweb.launch.broker import is_broker_responding
from dmsweb.launch.processes import members, recipes
from dmsweb.launch.processes.child import SupervisedProcess
from dmsweb.launch.report import StartupError

POLL_S = 0.5
START_TIMEOUT_S = 10.0


def ensure_broker(home: Home, member: Path) -> None:
    """Start a keeper for this process and wait for Redis, unless REDIS_URL names another. Raises StartupError."""
    recipe = recipes.build_broker_recipe(home, {})
    if recipe is None:
        return
    with recipe.log.open("ab") as log:
        subprocess.run(
            [sys.executable, "-m", __name__, str(member)],
            cwd=Path(__file__).parents[2],  # Python finds the package there
            env={**os.environ, "DMS_HOME": str(home.root)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            check=False,
        )
    until = time.monotonic() + START_TIMEOUT_S
    while not is_broker_responding(home) and time.monotonic() < until:
        time.sleep(0.02)


def acquire_broker_lock(home: Home) -> IO[str]:
    """Return the lock for a supervisor. Raises StartupError if the site runs without one."""
    while not (running := members.list_live_processes(home)):
        if lock := _try_lock(home):
            return lock
        time.sleep(0.05)  # the last process has just ended, and its keeper follows
    names = ", ".join(f"{member.name} (pid {member.pid})" for member in running)
    raise StartupError(
        f"the site in {home.root} is already running, without a supervisor: {names}",
        f"{DMS} site down stops these processes",
    )


def _try_lock(home: Home) -> IO[str] | None:
    file = home.path("run", "redis.lock").open("w")
    if not acquire_lock(file, wait=False):
        file.close()
        return None
    return file


def _run_broker_while_needed(home: Home) -> None:
    """Run Redis, again if it ends, until the site has no process."""
    recipe = recipes.build_broker_recipe(home, {})
    assert recipe is not None
    children = [SupervisedProcess(recipe)]
    while members.list_live_processes(home):
        if len(children) == 1 and (tls_recipe := recipes.build_broker_tls_recipe(home)):
            children.append(SupervisedProcess(tls_recipe))
        for child in children:
            child.poll(time.monotonic())
            if child.state == "waiting" or child.is_restart_due(time.monotonic()):
                child.start(time.monotonic(), {})
        time.sleep(POLL_S)
    until = time.monotonic() + NUMBERS.stop_grace_s
    for child in children:
        child.terminate()
        while not child.reap_if_exited() and time.monotonic() < until:
            time.sleep(0.02)
        child.kill()


def main(member: Path) -> None:
    """Keep Redis whenever nobody else does, as long as the member runs."""
    # The keeper must not be a child of its process: what ends that with all its children would end Redis, too.
    if os.fork():
        return
    home = Home.from_environment()
    while members.is_process_alive(member):
        if lock := _try_lock(home):
            with lock:
                # The supervisor of an earlier release runs its Redis without the lock.
                if not is_broker_responding(home):
                    _run_broker_while_needed(home)
        time.sleep(POLL_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
