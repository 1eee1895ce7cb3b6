"""Finds the container engine, gives every call to it a time-out, and says why it cannot be used."""

import math
import os
import platform
import shutil
import stat
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

import requests
import urllib3
from docker import APIClient
from docker.errors import APIError, DockerException, NotFound
from docker.transport import UnixHTTPAdapter
from docker.utils import kwargs_from_env, version_lt
from docker.utils.config import find_config_file

from capabilities.config.numbers import NUMBERS
from node.machines.rules.engines import DOCKER_SOCKET, EngineTraits, list_other_sockets
from workers.docker.podman import PodmanClient
from workers.docker.rules.confinement import list_unsupported_limits
from workers.executors.base import Availability, Cause, EngineFaultError, ExecutorError

# The newest version of the Engine API that the tests speak. A later one may leave out members that the site reads.
API_TESTED = "1.50"
# With these, the engine refuses what it was asked for. Any other status may be its own fault.
REFUSAL_STATUSES = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
FULL_HINT = "the disk of the container engine is full: `docker system df` shows what uses it"
INSTALL_HINT = "Install Docker Engine (Debian: apt install docker.io) or Podman, or set DOCKER_HOST."


def list_engine_addresses(environ: Mapping[str, str], uid: int) -> list[str]:
    """Return the addresses to try, best first; DOCKER_HOST, when set, is the only one."""
    host = environ.get("DOCKER_HOST")
    if host:
        return [host]
    sockets = (DOCKER_SOCKET, *list_other_sockets(environ, uid))
    return [f"unix://{path}" for path in sockets]


def is_engine_missing(environ: Mapping[str, str] | None = None) -> bool:
    """Say whether this machine has no container engine at all, not even one that is stopped."""
    variables = os.environ if environ is None else environ
    if variables.get("DOCKER_HOST"):
        return False
    sockets = (address.removeprefix("unix://") for address in list_engine_addresses(variables, os.getuid()))
    programs = ("dockerd", "docker", "podman")
    path = f"{variables.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    return not any(map(os.path.exists, sockets)) and not any(
        shutil.which(name, path=path) for name in programs
    )


def find_socket_problem(address: str) -> Availability | None:
    """Return why the socket at `address` cannot be opened, or None. Only unix sockets are checked."""
    if not address.startswith("unix://"):
        return None
    path = Path(address.removeprefix("unix://"))
    try:
        mode = path.stat().st_mode
    except PermissionError:
        return Availability(False, f"no permission to reach {path}", "Give your user access to its folder.")
    except OSError:
        return MissingSocket(False, f"no engine socket at {path}", INSTALL_HINT)
    if not stat.S_ISSOCK(mode):
        return Availability(False, f"{path} is not a socket", INSTALL_HINT)
    if not os.access(path, os.R_OK | os.W_OK):
        hint = "Add your user to the socket's group (docker: usermod -aG docker $USER) and log in again."
        return Availability(False, f"no permission to use {path}", hint)
    return None


class SharedConnections(UnixHTTPAdapter):
    """Lets all calls of a client share its connections.

    The SDK keeps those for each URL apart. As most URLs name a container, nearly every call would open a new one.
    """

    def get_connection(self, url: str | bytes, proxies: Any = None) -> Any:
        """Return the same pool for every URL."""
        return super().get_connection("", proxies)


def choose_api_version(newest: str, oldest: str) -> str:
    """Return the version of the API to speak with an engine that knows those from `oldest` to `newest`."""
    if version_lt(newest, API_TESTED):
        return newest
    return oldest if version_lt(API_TESTED, oldest) else API_TESTED


class Engine:
    """The connection to one engine, which threads may share. The next call restores a lost connection."""

    def __init__(self, environ: Mapping[str, str] | None = None) -> None:
        self._environ = os.environ if environ is None else environ
        self._lock = threading.Lock()
        self._client: APIClient | None = None
        self._pid = 0
        self.traits = EngineTraits()  # this and the following are known after `client` has been called
        self.address = ""
        self.is_apart = False  # its networks are in a namespace or on a machine of its own
        self.platform = ("", "")  # system and architecture, as images name them
        self.lacks: frozenset[str] = frozenset()  # those of `rules.confinement.LIMITS` that it cannot apply
        self.runtimes: tuple[
            str, ...
        ] = ()  # the programs with which it can run containers, the usual one first
        self._cached_availability: tuple[float, Availability] | None = None

    def client(self) -> APIClient:
        """Return the connected SDK client. ExecutorError `engine_unreachable` says why there is none."""
        with self._lock:
            # A client made before a fork shares its sockets with the parent, and replies would be mixed up.
            if self._client is None or self._pid != os.getpid():
                self._client = self._connect()
                self._pid = os.getpid()
            return self._client

    @property
    def is_local(self) -> bool:
        """Say whether the engine sees the folders of this machine. Only valid after `client` has been called."""
        return self.address.startswith("unix://")

    def check_availability(self) -> Availability:
        """Say whether the engine answers. The result is cached for `docker_availability_s`."""
        cached = self._cached_availability
        if cached is not None and time.monotonic() - cached[0] < NUMBERS.docker_availability_s:
            return cached[1]
        try:
            client = self.client()
            timeout_s = NUMBERS.docker_probe_timeout_s
            client.get(self._url(client, "/_ping"), timeout=timeout_s).raise_for_status()
            availability = Availability(True, "the engine answers", version=self.traits.title)
        except EngineUnreachableError as error:
            availability = error.availability
        except requests.RequestException as error:
            self.reset()
            hint = "Start the daemon (systemctl start docker) or read its log."
            availability = Availability(
                False, f"the engine does not answer: {_describe_connection_error(error)}", hint
            )
        self._cached_availability = (time.monotonic(), availability)
        return availability

    def list_data_folders(self) -> tuple[str, ...]:
        """Return the folders in which the engine keeps its data; none if they are on another machine.

        An engine in a virtual machine has a folder of the same name, but another kernel.
        """
        facts = self.fetch("/info", timeout_s=NUMBERS.docker_probe_timeout_s)
        here = self.is_local and facts.get("KernelVersion") == platform.release()
        return EngineTraits.from_engine_info({}, facts).list_data_folders() if here else ()

    def require_feature(self, feature: str) -> None:
        """Raise ExecutorError if the engine cannot do this, which is a key of `INABILITIES`."""
        self.client()
        if lack := self.traits.limitations.get(feature):
            raise ExecutorError(Cause.START_FAILED, f"{lack.what}; {lack.hint}")

    def reset(self) -> None:
        """Drop the client, so that the next call looks for the engine again."""
        with self._lock:
            self._client = None
        self._cached_availability = None

    @contextmanager
    def translate_errors(
        self,
        action: str,
        cause: Cause = Cause.START_FAILED,
        *,
        passthrough: tuple[type[Exception], ...] = (),
    ) -> Iterator[None]:
        """Turn the SDK's exceptions, except `passthrough`, into an `ExecutorError` that begins with `action`."""
        try:
            yield
        except passthrough:
            raise
        except APIError as error:
            detail = f"{action}: {describe_api_error(error)}"
            if is_disk_full_error(error):  # the engine's disk need not be that of the site
                raise ExecutorError(
                    cause, f"{detail}; {FULL_HINT}", transient=error.is_server_error()
                ) from error
            if error.status_code in REFUSAL_STATUSES:
                raise ExecutorError(cause, detail) from error
            raise EngineFaultError(cause, detail, transient=error.is_server_error()) from error
        except (requests.RequestException, urllib3.exceptions.HTTPError) as error:
            if isinstance(error, requests.ConnectionError | requests.Timeout):
                self.reset()
            raise build_unreachable_error(f"{action}: {_describe_connection_error(error)}") from error
        except DockerException as error:
            raise ExecutorError(cause, f"{action}: {error}") from error

    def open_stream(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, str | bytes | int | None],
        headers: Mapping[str, str] | None = None,
        data: bytes | None = None,
        read_timeout_s: float | None = None,
    ) -> requests.Response:
        """Send a request and return its response with an unread body. Without `read_timeout_s` a read waits for ever.

        It serves endless bodies, which the SDK's own methods cannot end early. It raises the SDK's exceptions.
        """
        client = self.client()
        response = client.request(
            method,
            self._url(client, path),
            params={name: value for name, value in params.items() if value is not None},
            headers=dict(headers or {}),
            data=data,
            stream=True,
            timeout=(NUMBERS.docker_timeout_s, read_timeout_s),
        )
        if response.status_code >= 400:
            try:
                message = str(response.json().get("message", ""))
            except ValueError:
                message = response.reason
            finally:
                response.close()
            kind = NotFound if response.status_code == 404 else APIError
            raise kind(message, response=response, explanation=message)
        return response

    def fetch(
        self, path: str, *, timeout_s: float, params: Mapping[str, str | bytes | int | None] | None = None
    ) -> Any:
        """Return the JSON document at `path`. The caller sets the time-out, because some questions must not wait long.

        It raises the SDK's exceptions.
        """
        client = self.client()
        response = client.get(self._url(client, path), params=dict(params or {}), timeout=timeout_s)
        if response.status_code >= 400:
            kind = NotFound if response.status_code == 404 else APIError
            raise kind(response.text, response=response, explanation=response.text)
        return response.json()

    @staticmethod
    def _url(client: APIClient, path: str) -> str:
        return f"{client.base_url}/v{client.api_version}{path}"

    def _connect(self) -> APIClient:
        problems: list[Availability] = []
        for address in list_engine_addresses(self._environ, os.getuid()):
            problem = find_socket_problem(address)
            if problem is None:
                try:
                    return self._open(address)
                except (requests.RequestException, DockerException) as error:
                    hint = "Start the daemon (systemctl start docker), or correct DOCKER_HOST."
                    problem = Availability(
                        False,
                        f"the engine at {address} does not answer: {_describe_connection_error(error)}",
                        hint,
                    )
            problems.append(problem)
        # Prefer a problem with an existing socket: "no permission" helps more than "no engine socket".
        main_problem = next(
            (problem for problem in problems if not isinstance(problem, MissingSocket)), problems[0]
        )
        raise EngineUnreachableError(main_problem)

    def _build_client(self, address: str, client_class: type[APIClient], version: str) -> APIClient:
        options = kwargs_from_env(dict(self._environ)) if self._environ.get("DOCKER_HOST") else {}
        try:
            client = client_class(
                base_url=address,
                version=version,
                timeout=math.ceil(NUMBERS.docker_timeout_s),
                tls=options.get("tls") or False,
                max_pool_size=NUMBERS.docker_connections_max,
            )
        except ValueError as error:  # the SDK reads all logins here, and fails on some damaged files
            raise DockerException(f"{find_config_file()!s} cannot be read: repair or remove it") from error
        if address.startswith("unix://"):
            # Proxy variables and .netrc never apply to a unix socket, and reading them costs each call a millisecond.
            client.trust_env = False
            path, pool_size = address.removeprefix("unix://"), NUMBERS.docker_connections_max
            client.mount("http+docker://", SharedConnections(path, client.timeout, max_pool_size=pool_size))
        return client

    def _open(self, address: str) -> APIClient:
        with self._build_client(address, APIClient, API_TESTED) as first:
            # The ping shows soon that an engine hangs. A busy one, above all Podman, needs seconds for its version.
            first.get(f"{first.base_url}/_ping", timeout=NUMBERS.docker_probe_timeout_s)
            version = first.version(api_version=False)
        if "ApiVersion" not in version:
            raise DockerException("it names no version of Docker's API")
        self.traits = EngineTraits.from_engine_info(version, {})
        api_version = choose_api_version(
            version["ApiVersion"], str(version.get("MinAPIVersion") or API_TESTED)
        )
        client = self._build_client(address, PodmanClient if self.traits.podman else APIClient, api_version)
        self.platform = (str(version.get("Os") or ""), str(version.get("Arch") or ""))
        with suppress(requests.RequestException, DockerException):  # a refused start shows the same later
            facts = client.info()
            self.traits = EngineTraits.from_engine_info(version, facts)
            self.lacks = list_unsupported_limits(facts)
            self.is_apart = self.traits.rootless or facts.get("KernelVersion") != platform.release()
            default_runtime = str(facts.get("DefaultRuntime") or "")
            self.runtimes = tuple(dict.fromkeys([default_runtime, *(facts.get("Runtimes") or ())]))
        self.address = address
        return client


class MissingSocket(Availability):
    """The engine is unavailable because nothing exists at the path of its socket."""


class EngineUnreachableError(ExecutorError):
    """No engine answers. `availability` holds the reason and the remedy."""

    def __init__(self, availability: Availability) -> None:
        super().__init__(
            Cause.ENGINE_UNREACHABLE, f"{availability.detail}. {availability.hint}", transient=True
        )
        self.availability = availability


def build_unreachable_error(detail: str) -> ExecutorError:
    """Return the error for an engine that no longer answers."""
    return ExecutorError(Cause.ENGINE_UNREACHABLE, detail, transient=True)


def describe_api_error(error: APIError) -> str:
    """Return the engine's own message without the text that the SDK adds."""
    return str(error.explanation or error)


def is_disk_full_error(error: APIError) -> bool:
    """Say whether the engine's disk is full."""
    return "no space left on device" in describe_api_error(error).lower()


def _describe_connection_error(error: BaseException) -> str:
    """Return the operating system's message behind `error`, such as "connection refused", else plain words."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, OSError) and cause.strerror:
            return cause.strerror.lower()
        if isinstance(cause, TimeoutError | requests.Timeout):
            return "the engine has not answered in time"
        cause = cause.__cause__ or cause.__context__
    return str(error) if isinstance(error, DockerException) else "the connection to the engine broke"
