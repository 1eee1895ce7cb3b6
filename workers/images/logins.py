"""Logins for image registries: the workload's own, else the one that the machine's operator made with `docker login`.

A login may be unreadable, because its credential helper is not installed, fails or never answers. The pull then
continues without a login, because the image may be public. If the registry refuses, the error names the `fault`.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from docker.auth import (
    INDEX_NAME,
    INDEX_URL,
    TOKEN_USERNAME,
    AuthConfig,
    encode_header,
    resolve_index_name,
    resolve_repository_name,
)
from docker.errors import DockerException
from docker.utils.config import find_config_file

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble.workload.model import Workload

NOT_FOUND: Final = "credentials not found"
PARTS: Final = ("auths", "credsStore", "credHelpers")
FAULT_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Login:
    """A login for a registry.

    `header` is what the engine sends to the registry; empty means no login. `fault` says why the operator's login could
    not be read.
    """

    header: str = ""
    fault: str = ""

    @property
    def headers(self) -> dict[str, str]:
        """The headers of a request for which the engine asks the registry."""
        return {"X-Registry-Auth": self.header} if self.header else {}


NOBODY: Final = Login()


def own(workload: Workload) -> Login | None:
    """Return the login that a workload brings along (`registry_login`), or None without one."""
    given = workload.registry_login
    if given is None or not given.username:
        return None
    return _login({"username": given.username, "password": given.password})


def operators(repository: str) -> Login:
    """Return the login of this machine's operator for the registry of `repository`. It never raises an exception."""
    found = find_config_file()
    if found is None:
        return NOBODY
    path = Path(str(found))
    try:
        registry, _ = resolve_repository_name(repository)
        return _configured(json.loads(path.read_text()), registry)
    except (OSError, ValueError, TypeError, AttributeError, KeyError, DockerException) as error:
        return Login(fault=f"{path} cannot be used: {type(error).__name__}")


def _configured(document: dict[str, Any], registry: str) -> Login:
    if not any(part in document for part in PARTS):
        document = {"auths": document}  # the older format holds only the logins
    fault = ""
    helper = _of(document.get("credHelpers") or {}, registry) or document.get("credsStore")
    if helper:
        found = _asked(str(helper), INDEX_URL if registry == INDEX_NAME else registry)
        if found.header:
            return found
        fault = found.fault
    entry = _of(document.get("auths") or {}, registry)
    kept = AuthConfig.parse_auth({registry: entry}, raise_on_error=True)[registry] if entry else None
    return Login(_login(kept).header, fault) if kept else Login(fault=fault)


def _of(entries: Mapping[str, Any], registry: str) -> Any:
    """Return the entry of a registry, which may be listed by name or by address."""
    if registry in entries:
        return entries[registry]
    return next((entry for name, entry in entries.items() if resolve_index_name(name) == registry), None)


def _asked(helper: str, server: str) -> Login:
    program = f"docker-credential-{helper}"
    try:
        done = subprocess.run(
            [program, "get"],
            input=server.encode(),
            capture_output=True,
            timeout=NUMBERS.docker_login_s,
            check=False,
        )
    except FileNotFoundError:
        return Login(fault=f"{program} is not installed")
    except subprocess.TimeoutExpired:
        return Login(fault=f"{program} did not answer within {NUMBERS.docker_login_s:g} s")
    except OSError as error:
        return Login(fault=f"{program} cannot be run: {error.strerror}")
    if done.returncode:
        # Helpers print their errors to standard output.
        said = " ".join((done.stdout + b" " + done.stderr).decode(errors="replace").split())
        return (
            NOBODY
            if NOT_FOUND in said.casefold()
            else Login(fault=f"{program} failed: {said}"[:FAULT_MAX].rstrip(": "))
        )
    try:
        answer = json.loads(done.stdout)
        name, secret = str(answer["Username"]), str(answer["Secret"])
    except (ValueError, KeyError, TypeError):
        return Login(fault=f"{program} gave an invalid answer")  # the answer itself may hold the secret
    if not name and not secret:
        return NOBODY
    if name == TOKEN_USERNAME:
        return _login({"identitytoken": secret})
    return _login({"username": name, "password": secret, "serveraddress": server})


def _login(document: Mapping[str, Any]) -> Login:
    header = encode_header(dict(document))
    return Login(header if isinstance(header, str) else header.decode())
