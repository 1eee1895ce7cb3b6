"""A test-bed for measurements: several real sites in namespaces of this machine, joined to each other."""

import json
import os
import shutil
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@dataclass(frozen=True, slots=True)
class Site:
    """One of them; `docker` is its engine's address."""

    name: str
    home: str
    url: str
    token: str
    docker: str

    @property
    def peer_id(self) -> str:
        """The id by which an ensemble chooses this site."""
        return str(json.loads(Path(self.home, "run", "site.json").read_text())["peer_id"])

    def post(self, path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Invoke a behavior and return its answer."""
        request = urllib.request.Request(
            f"{self.url}/api/v1{path}",
            data=json.dumps(body).encode(),
            headers={"Content-Type": "application/json", "Authorization": f"Bearer {self.token}"},
        )
        with OPENER.open(request, timeout=60) as answer:
            document: dict[str, Any] = json.load(answer)
        return document

    def reached(self, deployment: str, states: set[str], timeout_s: float = 120.0) -> dict[str, Any]:
        """Return the deployment's info once it is in one of the states."""
        limit = time.monotonic() + timeout_s
        while time.monotonic() < limit:
            status = self.post("/dms/node/deployment/status", {"ID": deployment})
            if status["Status"] in states:
                return self.post("/dms/node/deployment/info", {"ID": deployment})
            if status["Status"] == "Failed":
                raise RuntimeError(f"{deployment} failed: {status['Error']}")
            time.sleep(0.25)  # asking costs the machine what is measured; the timeline has the moments
        raise TimeoutError(f"{deployment} is still {status['Status']}")


@contextmanager
def sites(count: int, *, docker: bool, more: Mapping[str, str] | None = None) -> Iterator[list[Site]]:
    """Give that many sites that know each other; `more` goes into their environment."""
    folder = Path(tempfile.mkdtemp(prefix="dms-bench-bed-"))
    environment = {**os.environ, **(more or {}), "DMS_TESTBED": str(folder / "bed")}

    def testbed(*args: str) -> dict[str, Any]:
        command = [str(ROOT / "dms"), "testbed", *args, "--json"]
        done = subprocess.run(
            command, env=environment, check=True, capture_output=True, text=True, timeout=600
        )
        document: dict[str, Any] = json.loads(done.stdout)
        return document

    try:
        flags = [] if docker else ["--no-docker"]
        made = testbed("up", "--nodes", str(count), *flags)
        yield [
            Site(site["name"], site["home"], site["url"].rstrip("/"), site["token"], site["docker"])
            for site in made["sites"]
        ]
    finally:
        testbed("down")
        shutil.rmtree(folder, ignore_errors=True)
