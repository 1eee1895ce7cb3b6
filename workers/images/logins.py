"""Logins for image registries: the workload's own, else the one that the machine's operator made with `docker login`.

A login may be unreadable, because its credential helper is not installed, fails or never answers. The pull then
continues without a login, because the image may be public. If the registry refuses, the error names the `fault`.
"""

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
from deployments.ensemble.workload.model import Workload

NOT_FOUND: Final = "credentials not found"
PARTS: Final = ("auths", "credsStore", "credHelpers")
FAULT_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class RegistryAuth:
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


ANONYMOUS: Final = RegistryAuth()


def find_workload_login(workload: Workload) -> RegistryAuth | None:
    """Return the login that a workload brings along (`registry_login`), or None without one."""
    credentials = workload.registry_login
    if credentials is None or not credentials.username:
        return None
    return _encode_login({"username": credentials.username, "password": credentials.password})


def load_operator_login(repository: str) -> RegistryAuth:
    """Return the login of this machine's operator for the registry of `repository`. It never raises an exception."""
    config_file = find_config_file()
    if config_file is None:
        return ANONYMOUS
    path = Path(str(config_file))
    try:
        registry, _ = resolve_repository_name(repository)
        return _read_configured_login(json.loads(path.read_text()), registry)
    except (OSError, ValueError, TypeError, AttributeError, KeyError, DockerException) as error:
        return RegistryAuth(fault=f"{path} cannot be used: {type(error).__name__}")


def _read_configured_login(document: dict[str, Any], registry: str) -> RegistryAuth:
    if not any(part in document for part in PARTS):
        document = {"auths": document}  # the older format holds only the logins
    problem = ""
    helper = _find_registry_entry(document.get("credHelpers") or {}, registry) or document.get("credsStore")
    if helper:
        helper_login = _run_credential_helper(str(helper), INDEX_URL if registry == INDEX_NAME else registry)
        if helper_login.header:
            return helper_login
        problem = helper_login.fault
    entry = _find_registry_entry(document.get("auths") or {}, registry)
    stored = AuthConfig.parse_auth({registry: entry}, raise_on_error=True)[registry] if entry else None
    return RegistryAuth(_encode_login(stored).header, problem) if stored else RegistryAuth(fault=problem)


def _find_registry_entry(entries: Mapping[str, Any], registry: str) -> Any:
    """Return the entry of a registry, which may be listed by name or by address."""
    if registry in entries:
        return entries[registry]
    return next((entry for name, entry in entries.items() if resolve_index_name(name) == registry), None)


def _run_credential_helper(helper: str, server: str) -> RegistryAuth:
    program = f"docker-credential-{helper}"
    try:
        process = subprocess.run(
            [program, "get"],
            input=server.encode(),
            capture_output=True,
            timeout=NUMBERS.docker_login_s,
            check=False,
        )
    except FileNotFoundError:
        return RegistryAuth(fault=f"{program} is not installed")
    except subprocess.TimeoutExpired:
        return RegistryAuth(fault=f"{program} did not answer within {NUMBERS.docker_login_s:g} s")
    except OSError as error:
        return RegistryAuth(fault=f"{program} cannot be run: {error.strerror}")
    if process.returncode:
        # Helpers print their errors to standard output.
        output = " ".join((process.stdout + b" " + process.stderr).decode(errors="replace").split())
        return (
            ANONYMOUS
            if NOT_FOUND in output.casefold()
            else RegistryAuth(fault=f"{program} failed: {output}"[:FAULT_MAX].rstrip(": "))
        )
    try:
        response = json.loads(process.stdout)
        name, secret = str(response["Username"]), str(response["Secret"])
    except ValueError, KeyError, TypeError:
        return RegistryAuth(
            fault=f"{program} gave an invalid answer"
        )  # the answer itself may hold the secret
    if not name and not secret:
        return ANONYMOUS
    if name == TOKEN_USERNAME:
        return _encode_login({"identitytoken": secret})
    return _encode_login({"username": name, "password": secret, "serveraddress": server})


def _encode_login(document: Mapping[str, Any]) -> RegistryAuth:
    header = encode_header(dict(document))
    return RegistryAuth(header if isinstance(header, str) else header.decode())
