"""The supervisor of a worker node: `python -m dmsweb.launch.worker --node NAME`.

It keeps a single worker running, without web server and broker, and is otherwise like `dmsweb.launch.supervisor`. If
the site changes to another release, the worker writes the reason to a file and ends. The supervisor then ends, too.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any

from capabilities.rules.product import DMS
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import shared
from dmsweb.launch.processes import recipes
from dmsweb.launch.processes.child import Recipe, own_parent_death_signal
from dmsweb.launch.report import Report, StartFault
from dmsweb.launch.supervisor import Supervisor

OTHER_RELEASE_HINT = f"bring this checkout to the release of the site, then start it again: {DMS} worker"


class WorkerSupervisor(Supervisor):
    """The supervisor of a worker node, as the module describes it."""

    def __init__(self, home: Home, name: str, report: Report) -> None:
        super().__init__(home, "127.0.0.1", 0, report)
        self.name = name

    @property
    def _refused(self) -> Path:
        return self.home.path("run", "refused")

    def _listen(self) -> None:
        """Open no socket; delete the reason for which an earlier worker ended."""
        self._refused.unlink(missing_ok=True)

    def _environment(self) -> dict[str, str]:
        return {
            **recipes.site_environment(self.home, self.bind, self.port),
            **shared.missing(self.home),
            "DMS_JOIN_AS": self.name,
            "DMS_REFUSED_FILE": str(self._refused),
        }

    def _broker(self, environment: dict[str, str]) -> Recipe | None:
        return None

    def _recipes(self, environment: dict[str, str], result: dict[str, Any]) -> list[Recipe]:
        self.identity["name"] = result["name"]
        known = {**environment, "DMS_HOST_DID": result["host_did"]}
        urls = [environment.get(name) or env_text(name) for name in ("DATABASE_URL", "REDIS_URL")]
        shared.keep(self.home, shared.Shared(urls[0], urls[1], result["host_did"]))
        return [recipes.worker_recipe(self.home, known, self.identity["node_id"], "worker")]

    def _look_after(self) -> None:
        super()._look_after()
        if self._refused.exists() and not self.stopping:
            raise StartFault(self._refused.read_text(), OTHER_RELEASE_HINT)

    def _where(self) -> str | None:
        return None


def main() -> int:
    """Read the arguments and run."""
    parser = argparse.ArgumentParser(prog="dmsweb.launch.worker")
    parser.add_argument("--node", default="")
    parser.add_argument("--report-fd", type=int)
    parser.add_argument("--follow-parent", action="store_true")
    arguments = parser.parse_args()
    own_parent_death_signal(lambda: arguments.follow_parent)
    return WorkerSupervisor(Home.from_environment(), arguments.node, Report(arguments.report_fd)).run()


if __name__ == "__main__":
    sys.exit(main())
