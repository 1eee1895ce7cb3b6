"""Two real sites, and the people of the first. Each command is printed, so that a failure can be typed again."""

import json
import os
import shlex
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.e2e.walk.model import ROLES, TEAM
from tests.support import forked
from tests.support.require import require
from tests.support.testbed import Bed, create_testbed

ADMIN = "admin"
COMMAND_MAX_S = 300


@dataclass(frozen=True)
class Answer:
    done: bool
    out: str
    said: str

    @property
    def document(self) -> Any:
        return json.loads(self.out)


class Sites:
    """The first site has the people and their backups. The second one charges for work."""

    def __init__(self, bed: Bed, folder: Path, http: httpx.Client) -> None:
        self.bed, self.folder, self._http = bed, folder, http
        self.own, self.provider = bed.sites
        self._tokens = {ADMIN: self.own.token}
        self.peers = {site.name: site.document["peer_id"] for site in bed.sites}
        self.provider.ask("/dms/node/capability/set", Price={"amount": "1", "currency": "EUR"})
        self.own.ask("/dms/backup/set", Address=str(folder / "repository"), Schedule="")
        organisation = TEAM.partition("/")[0]
        self.own.ask("/dms/organisation/new", Name=organisation)
        self.own.ask("/dms/team/new", Name=TEAM)
        for name, role in ROLES.items():
            self.own.ask("/dms/user/add", Name=name, Role=role)
            self.own.ask("/dms/organisation/member", Organisation=organisation, User=name)
            self.own.ask("/dms/team/member", Team=TEAM, User=name, Role="deployer")
            self._tokens[name] = self.own.ask("/dms/token/new", User=name, Name="walk")["Token"]
            (folder / name / "folder").mkdir(parents=True)

    def run(self, who: str, *words: str, folder: str = "") -> Answer:
        """Type a command as somebody, in their own folder or that of another person."""
        print(f"{who}$ {f'cd ../{folder}; ' * (folder not in ('', who))}dms {shlex.join(words)}")
        environment = {
            "DMS_HOME": str(self.own.home),
            "DMS_URL": self.own.url,
            "DMS_TOKEN": self._tokens[who],
        }
        with chdir(self.folder / (folder or who)):
            ended = forked.run(words, os.environ | environment, timeout_s=COMMAND_MAX_S)
        said = ended.stdout + ended.stderr
        if ended.returncode:
            print(*(f"    # {line[:200]}" for line in said.strip().splitlines()[-3:]), sep="\n")
            assert said.strip(), "the request has ended without a reason"
            assert "Traceback" not in said and "internal" not in said.lower(), said
        return Answer(ended.returncode == 0, ended.stdout, said)

    def administer(self, behavior: str, **payload: Any) -> None:
        print(f"{ADMIN}$ dms actor cmd {behavior} {shlex.quote(json.dumps(payload))}")
        self.own.ask(behavior, **payload)

    def write(self, who: str, name: str, document: dict[str, Any]) -> None:
        """Write a file into the folder of a person."""
        print(f"{who}$ echo {shlex.quote(json.dumps(document))} > {name}")
        (self.folder / who / name).write_text(json.dumps(document))

    def disturb(self, *words: str) -> None:
        print(f"root$ dms testbed {shlex.join(words)}")
        self.bed.cli(*words)

    def get(self, who: str, path: str, /, **params: Any) -> httpx.Response:
        return self._send(who, "GET", path, params=params)

    def rows(self, who: str, path: str, /, **params: Any) -> list[dict[str, Any]]:
        return self.get(who, path, limit=200, **params).raise_for_status().json()["items"]

    def ask(self, who: str, behavior: str, /, **payload: Any) -> Any:
        return self._send(who, "POST", behavior, json=payload).raise_for_status().json()

    def _send(self, who: str, method: str, path: str, **more: Any) -> httpx.Response:
        headers = {"Authorization": f"Bearer {self._tokens[who]}"}
        return self._http.request(method, f"{self.own.url}/api/v1{path}", headers=headers, **more)


@contextmanager
def two_sites(folder: Path) -> Iterator[Sites]:
    require("restic")
    # A kept connection would not outlive a restart of the site.
    limits = httpx.Limits(max_keepalive_connections=0)
    with (
        create_testbed("--nodes", "2") as bed,
        httpx.Client(trust_env=False, timeout=60, limits=limits) as http,
    ):
        yield Sites(bed, folder, http)
