"""People of a site in a test-bed, who keep notes in volumes."""

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.support.testbed import BedSite


@dataclass
class Person:
    """An account of a site, with a folder for its ensembles."""

    site: BedSite
    name: str
    folder: Path
    token: str

    @classmethod
    def added(cls, site: BedSite, name: str, folder: Path) -> Person:
        """Make the account by behaviors: `./dms people add` refuses a site of an earlier release."""
        site.ask("/dms/user/add", Name=name, Role="deployer")
        return cls(site, name, folder, site.ask("/dms/token/new", User=name, Name="test")["Token"])

    def cli(self, *args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `./dms ARGS` as this person."""
        return self.site.cli(*args, "--url", self.site.url, "--token", self.token, check=check)

    def accept_site(self, other: BedSite) -> None:
        """Let the person's work with volumes go to a site that it does not name."""
        self.cli("costs", "accept-site", other.did)

    def get(self, path: str, /, **params: str) -> httpx.Response:
        """Read a resource below /api/v1 as this person."""
        headers = {"Authorization": f"Bearer {self.token}"}
        with httpx.Client(headers=headers, trust_env=False, verify=False, timeout=60) as http:
            return http.get(f"{self.site.url}/api/v1{path}", params=params)

    def volumes(self) -> dict[str, dict[str, Any]]:
        """Return the person's volumes by name, as the REST API lists them."""
        return {row["name"]: row for row in self.get("/volumes/").json()["items"]}

    def ensemble(self, volume: str, on: BedSite | None = None) -> str:
        """Write an ensemble whose task adds the person's name to the notes in a volume, and prints them."""
        task: dict[str, Any] = {
            "type": "task",
            "executor": "docker",
            "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "100MiB"}},
            "execution": {
                "type": "docker",
                "image": "dms.local/base:1",
                "cmd": ["sh", "-c", f"echo {self.name} >>/data/notes; echo notes: $(cat /data/notes)"],
            },
            "volume": [{"type": "local", "src": volume, "mount_destination": "/data"}],
        }
        node = {"allocations": ["write"]} | ({"peer": on.document["peer_id"]} if on else {})
        path = self.folder / f"{self.name}.yaml"
        path.write_text(json.dumps({"version": "V1", "allocations": {"write": task}, "nodes": {"n": node}}))
        return str(path)

    def deploys(self, volume: str, on: BedSite | None = None, *more: str) -> dict[str, Any]:
        """Run that ensemble to its end, whatever that is."""
        done = self.cli("deploy", "-f", self.ensemble(volume, on), "--wait", "--json", *more, check=False)
        document: dict[str, Any] = json.loads(done.stdout)
        return document

    def writes(self, volume: str, on: BedSite | None = None, *more: str) -> tuple[bool, list[str]]:
        """Run that ensemble; return whether the volume was said to exist, and the names in its notes."""
        document = self.deploys(volume, on, *more)
        assert document["status"] == "Completed", document
        log = self.cli("logs", document["id"]).stdout
        return document["volumes"][0]["exists"], log.partition("notes:")[2].split()
