"""A site for measurements: `./dms up --detach` in a home of its own."""

import json
import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import httpx

from dmsweb.testbed.release import get_python

ROOT = Path(__file__).resolve().parent.parent


class BenchSite:
    """Started on entry, stopped on exit. `code` is the folder of another release, which runs with its own packages."""

    def __init__(self, home: Path, code: Path | None = None) -> None:
        self.home = home
        self.code = code

    def cli(self, *args: str, stdin: str | None = None, timeout_s: float = 300) -> str:
        """Run `./dms ARGS` with `stdin` as its input and return what it printed.

        A command that fails raises CalledProcessError. Its own words are a note of the error.
        """
        command, environment = self.build_command(args)
        try:
            return subprocess.run(
                command,
                cwd=self.code,  # Celery looks for modules in the current folder first
                env=environment,
                input=stdin,
                check=True,
                capture_output=True,
                text=True,
                timeout=timeout_s,
            ).stdout
        except subprocess.CalledProcessError as error:
            error.add_note(error.stderr)
            raise

    def build_command(self, arguments: tuple[str, ...]) -> tuple[list[str], Mapping[str, str]]:
        """Return the command line and the environment of `./dms ARGUMENTS`."""
        environment = os.environ | {"DMS_HOME": str(self.home)}
        if self.code is None:
            return [str(ROOT / "dms"), *arguments], environment
        return [get_python(self.code), "-P", "-m", "dmsweb.cli", *arguments], environment | {
            "PYTHONPATH": str(self.code)
        }

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Call a behavior through the REST API."""
        request = urllib.request.Request(
            f"{self.url}/api/v1{path}",
            data=json.dumps(body).encode(),
            headers={"Content-Type": "application/json", "Authorization": f"Bearer {self.token}"},
        )
        with urllib.request.urlopen(request, timeout=60) as answer:
            document: dict[str, Any] = json.load(answer)
        return document

    def wait(self, deployment: str, states: set[str]) -> dict[str, Any]:
        """Wait until a deployment has one of these states, and return its description."""
        limit = time.monotonic() + 60
        while time.monotonic() < limit:
            info = self.post("/dms/node/deployment/info", {"ID": deployment})
            if info["Status"] in states:
                return info
            if info["Status"] == "Failed":
                raise RuntimeError(f"{deployment} failed: {info['Reason']}")
            time.sleep(0.05)
        raise TimeoutError(f"{deployment} is still {info['Status']}")

    def onboard(self) -> None:
        """Offer one core, and enough memory and disk for fifty small containers."""
        self.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "4GiB", "--no-gpu")

    @property
    def url(self) -> str:
        """The site's address."""
        return str(json.loads((self.home / "run" / "site.json").read_text())["url"]).rstrip("/")

    @property
    def token(self) -> str:
        """The local command line's token."""
        return (self.home / "secrets" / "cli-token").read_text().strip()

    def log_in(self, browser: httpx.Client) -> None:
        """Give a client the session of the administrator."""
        link = json.loads(self.cli("people", "login-link", "--json"))["login_url"]
        token = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', browser.get(link).text)
        assert token
        browser.post(link, data={"csrfmiddlewaretoken": token[1]}, headers={"Referer": link})

    def __enter__(self) -> Self:
        self.cli("up", "--detach", "--port", "0")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cli("down")
