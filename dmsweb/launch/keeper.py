"""The home's own Redis where no supervisor runs it: it runs while any process of the site runs, and ends with the last.

Whoever holds the lock run/redis.lock runs Redis: a supervisor, or a keeper. Each process of the site starts a keeper,
`python -m dmsweb.launch.keeper FILE`, where FILE is that process' record in run/members/. One keeper gets the lock. The
others wait for it while their own process runs, so Redis comes back even if that keeper or the supervisor is killed.

Standard library only.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import IO

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from dmsweb.home import Home
from dmsweb.launch.broker import broker_answers
from dmsweb.launch.processes import members, recipes
from dmsweb.launch.processes.child import Child
from dmsweb.launch.report import StartFault

LOOK_S = 0.5
PATIENCE_S = 10.0


def broker_ensure(home: Home, member: Path) -> None:
    """Start a keeper for this process and wait for Redis, unless REDIS_URL names another. Raises StartFault."""
    recipe = recipes.broker_recipe(home, {})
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
    until = time.monotonic() + PATIENCE_S
    while not broker_answers(home) and time.monotonic() < until:
        time.sleep(0.02)


def broker_take(home: Home) -> IO[str]:
    """Return the lock for a supervisor. Raises StartFault if the site runs without one."""
    while not (running := members.living(home)):
        if lock := _lock(home):
            return lock
        time.sleep(0.05)  # the last process has just ended, and its keeper follows
    names = ", ".join(f"{member.name} (pid {member.pid})" for member in running)
    raise StartFault(
        f"the site in {home.root} is already running, without a supervisor: {names}",
        f"{DMS} down stops these processes",
    )


def _lock(home: Home) -> IO[str] | None:
    file = home.path("run", "redis.lock").open("w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return None
    return file


def _keep(home: Home) -> None:
    """Run Redis, again if it ends, until the site has no process."""
    recipe = recipes.broker_recipe(home, {})
    assert recipe is not None
    redis = Child(recipe)
    redis.start(time.monotonic(), {})
    while members.living(home):
        time.sleep(LOOK_S)
        redis.poll(time.monotonic())
        if redis.due(time.monotonic()):
            redis.start(time.monotonic(), {})
    redis.terminate()
    until = time.monotonic() + NUMBERS.stop_grace_s
    while not redis.gone() and time.monotonic() < until:
        time.sleep(0.02)
    redis.kill()


def main(member: Path) -> None:
    """Keep Redis whenever nobody else does, as long as the member runs."""
    # The keeper must not be a child of its process: what ends that with all its children would end Redis, too.
    if os.fork():
        return
    home = Home.from_environment()
    while members.lives(member):
        if lock := _lock(home):
            with lock:
                # The supervisor of an earlier release runs its Redis without the lock.
                if not broker_answers(home):
                    _keep(home)
        time.sleep(LOOK_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
