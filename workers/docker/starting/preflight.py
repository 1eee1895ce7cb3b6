"""Finds in advance what would fail the start of a container, and remembers the executions that were prepared.

The engine checks the options when it creates a container that has no volumes, ports or network and never starts. Its
files show whether the user and the command exist. What a mount or a copied file may bring is left to the start.
"""

import posixpath
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import Final

from docker.errors import APIError, ImageNotFound, NotFound
from docker.utils import decode_json_header

from capabilities.config.numbers import NUMBERS
from capabilities.rules.variables import parse_variables
from deployments.ensemble.workload.options import NO_NETWORK
from workers.docker import nvidia
from workers.docker.engine import Engine
from workers.docker.gpu import choose_gpu_options, must_avoid_toolkit
from workers.docker.podman import normalize_path_stat
from workers.docker.rules import container as container_rules
from workers.docker.rules.confinement import drop_unsupported_limits, parse_refused_limits
from workers.docker.rules.cuda import check_cuda
from workers.docker.rules.documents import Config, NewContainer, PathFacts
from workers.docker.starting.volumes import create_temporary_container
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.rules import PATH, build_missing_command_error, is_below, list_program_paths
from workers.images.platforms import choose_image_platform

# The engine mounts these into every container.
ENGINE_MOUNTS: Final = ("/proc", "/sys", "/dev", "/run", "/sbin/docker-init")
NAMES_MAX_BYTES: Final = 1 << 20

READY = "ready"


def run_container_preflight(
    engine: Engine, request: ExecutionRequest, driver: nvidia.NvidiaDriver, obtain_image: Callable[[], None]
) -> None:
    """Raise ExecutorError if the container of the request is certain not to start."""
    with engine.translate_errors("creating the container"):
        try:
            _run_checks(engine, request, driver)
        except ImageNotFound:
            obtain_image()
            _run_checks(engine, request, driver)


def _run_checks(engine: Engine, request: ExecutionRequest, driver: nvidia.NvidiaDriver) -> None:
    try:
        with (
            engine.translate_errors("creating the container", passthrough=(ImageNotFound,)),
            create_temporary_container(
                engine,
                _build_document(engine, request, driver),
                choose_image_platform(engine, request.workload),
            ) as container,
            suppress(APIError),  # what the engine cannot tell about a file is left to the start
        ):
            trial = PreflightContainer(engine, request, container)
            trial.require_user()
            trial.require_command()
            trial.require_cuda()
    except ExecutorError as error:
        # Not every engine says beforehand which limits it cannot apply.
        missing = parse_refused_limits(error.detail) - engine.lacks
        if not missing:
            raise
        engine.lacks |= missing
        _run_checks(engine, request, driver)


def _build_document(engine: Engine, request: ExecutionRequest, driver: nvidia.NvidiaDriver) -> NewContainer:
    engine.client()  # the facts about the engine come with the connection
    surroundings = container_rules.HostSettings(
        network=NO_NETWORK,
        bind_address="",
        pids_max=NUMBERS.container_pids_max,
        log_max_bytes=NUMBERS.log_max_bytes,
        host_config=choose_gpu_options(
            engine, request.gpus, driver, avoid_toolkit=must_avoid_toolkit(engine, request)
        ),
        log_driver=engine.traits.log_driver,
    )
    # The scripts may install the command, but they need a shell.
    entrypoint = container_rules.wrap_with_provisioning(()) if request.scripts else None
    document = container_rules.build_container_document(
        replace(request, ports=(), mounts=()), surroundings, entrypoint=entrypoint
    )
    return drop_unsupported_limits(document, engine.lacks)


class PreflightContainer:
    """The files of a created container that stands for the one of the request."""

    def __init__(self, engine: Engine, request: ExecutionRequest, container: str) -> None:
        self._engine = engine
        self._request = request
        self._container = container
        self._config: Config = engine.client().inspect_container(container)["Config"]

    def require_user(self) -> None:
        """Raise ExecutorError if the image does not know the name of the user, or of one of their groups."""
        user, _, group = str(self._config.get("User") or "").partition(":")
        groups = [group, *self._request.workload.group_add]
        for kind, file, names in (("user", "/etc/passwd", [user]), ("group", "/etc/group", groups)):
            for name in names:
                if name not in ("", "root") and not name.isdecimal() and self._is_name_missing(file, name):
                    detail = f"the image has no {kind} {name!r} in {file}; name another one, or a number"
                    raise ExecutorError(Cause.START_FAILED, detail)

    def require_command(self) -> None:
        """Raise ExecutorError if the image has no such program."""
        request, config = self._request, self._config
        line = [*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]
        # The runtime of a device may bring programs, such as nvidia-smi.
        if not line or request.gpus or request.workload.devices or self._engine.runtimes[:1] == ("nvidia",):
            return
        variables = parse_variables(config.get("Env") or ())
        places = list_program_paths(line[0], variables.get("PATH") or PATH, config.get("WorkingDir") or "/")
        existing_path = ""
        for place in places:
            if path_stat := self._stat_path(place):
                if path_stat["linkTarget"] or (
                    path_stat["mode"] & 0o111 and not path_stat["mode"] & container_rules.GO_FOLDER
                ):
                    return
                existing_path = existing_path or place
        if not any(map(self._can_be_overlaid, places)):
            raise build_missing_command_error(line[0], existing_path)

    def require_cuda(self) -> None:
        """Raise ExecutorError if the image's CUDA cannot work on the GPUs."""
        check_cuda(self._request, self._config.get("Env") or ())

    def _is_name_missing(self, file: str, name: str) -> bool:
        """Say whether it is certain that no line of /etc/passwd or /etc/group has the name."""
        path = self._resolve_links(file)
        if path_stat := self._stat_path(path):
            if path_stat["size"] > NAMES_MAX_BYTES or path_stat["mode"] & ~0o777:
                return False
            packed, _ = self._engine.client().get_archive(self._container, path)
            lines = (
                b"".join(container_rules.extract_single_file(list(packed)))
                .decode(errors="replace")
                .splitlines()
            )
            if any(line.strip().startswith(f"{name}:") for line in lines):
                return False
        return not self._can_be_overlaid(file)

    def _can_be_overlaid(self, path: str) -> bool:
        """Say whether the real container may have another file at the path than the image."""
        return is_below(path, self._overlaid_paths) or is_below(
            self._resolve_links(path), self._overlaid_paths
        )

    @cached_property
    def _overlaid_paths(self) -> list[str]:
        """The places at which the real container gets mounts and files, also as the image's links lead."""
        request, workload = self._request, self._request.workload
        places = [
            *ENGINE_MOUNTS,
            *(self._config.get("Volumes") or ()),
            *workload.unnamed_volumes,
            *(mount.destination for mount in request.mounts),
            *(file.path for file in workload.files),
        ]
        plain = [posixpath.join("/", str(place)) for place in places]
        return [*plain, *map(self._resolve_links, plain)]

    def _resolve_links(self, path: str) -> str:
        """Return the absolute path without the links on its way, as far as it exists."""
        resolved, steps = "/", PurePosixPath(path).parts[1:]
        for number, step in enumerate(steps):
            path_stat = self._stat_path(posixpath.join(resolved, step))
            if path_stat is None:
                return posixpath.join(resolved, *steps[number:])
            resolved = posixpath.normpath(posixpath.join(resolved, path_stat["linkTarget"] or step))
        return resolved

    def _stat_path(self, path: str) -> PathFacts | None:
        return stat_container_path(self._engine, self._container, path)


def stat_container_path(engine: Engine, container: str, path: str) -> PathFacts | None:
    """Return `mode`, `size` and `linkTarget` of a file in a container; None if there is none."""
    try:
        with engine.open_stream(
            "HEAD",
            f"/containers/{container}/archive",
            params={"path": path},
            read_timeout_s=NUMBERS.docker_timeout_s,
        ) as response:
            return normalize_path_stat(
                path, decode_json_header(response.headers["X-Docker-Container-Path-Stat"])
            )
    except NotFound:
        return None


class Preparations:
    """Keeps a folder for each deployment, with a file for each execution. The file is empty until that is ready.

    `forget` drops what the executor has stored about an execution.
    """

    def __init__(self, folder: Path, forget: Callable[[str], None]) -> None:
        self._folder = folder
        self._forget = forget

    @contextmanager
    def track_preparation(self, request: ExecutionRequest) -> Iterator[None]:
        """Count the execution as ready if the block succeeds."""
        file = self._file(request)
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.touch()
        yield
        file.write_text(READY)

    def is_ready(self, request: ExecutionRequest) -> bool:
        """Say whether the execution was prepared to the end."""
        try:
            return self._file(request).read_text() == READY
        except FileNotFoundError:
            return False

    def mark_started(self, request: ExecutionRequest) -> None:
        """Leave what is stored about the execution to its container, with which it goes."""
        self._file(request).unlink(missing_ok=True)

    def list_deployments(self) -> list[str]:
        """Return the deployments for which something was prepared."""
        return [folder.name for folder in self._folder.glob("*/")]

    def clear(self, deployment_id: str) -> None:
        """Drop what was stored for those executions of an ended deployment that never started."""
        folder = self._folder / deployment_id
        for file in list(folder.glob("*")):
            self._forget(file.name)
        shutil.rmtree(folder, ignore_errors=True)

    def _file(self, request: ExecutionRequest) -> Path:
        return self._folder / request.deployment_id / request.execution_id
