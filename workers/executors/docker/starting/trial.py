"""Finds what would fail the start of a container, with one that has no volumes, ports or network and never starts.

The engine checks the options when it creates that container. Its files show whether the user and the command exist.
What a mount or a copied file may bring is left to the start.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import PurePosixPath
from typing import Final

from docker.errors import APIError, ImageNotFound, NotFound
from docker.utils import decode_json_header

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble.workload.options import NO_NETWORK
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker import nvidia
from workers.executors.docker.dialects.podman import facts_of
from workers.executors.docker.engine import Engine
from workers.executors.docker.gpu import gpu_options_on
from workers.executors.docker.rules import container as provision
from workers.executors.docker.rules.cuda import check_cuda
from workers.executors.docker.rules.documents import Config, NewContainer, PathFacts
from workers.executors.docker.rules.limits import refused, without
from workers.executors.docker.starting.volumes import passing
from workers.executors.order import ExecutionRequest
from workers.executors.rules import PATH, is_below, no_command, places_of
from workers.images.platforms import chosen

# The engine mounts these into every container.
OF_THE_ENGINE: Final = ("/proc", "/sys", "/dev", "/run", "/sbin/docker-init")
NAMES_MAX_BYTES: Final = 1 << 20


def try_out(
    engine: Engine, request: ExecutionRequest, driver: nvidia.Driver, obtain_image: Callable[[], None]
) -> None:
    """Raise ExecutorError if the container of the request is certain not to start."""
    with engine.errors("creating the container"):
        try:
            _try(engine, request, driver)
        except ImageNotFound:
            obtain_image()
            _try(engine, request, driver)


def _try(engine: Engine, request: ExecutionRequest, driver: nvidia.Driver) -> None:
    try:
        with (
            engine.errors("creating the container", kept=(ImageNotFound,)),
            passing(
                engine, _document(engine, request, driver), chosen(engine, request.workload)
            ) as container,
            suppress(APIError),  # what the engine cannot tell about a file is left to the start
        ):
            trial = Trial(engine, request, container)
            trial.demand_user()
            trial.demand_command()
            trial.require_cuda()
    except ExecutorError as error:
        # Not every engine says beforehand which limits it cannot apply.
        missing = refused(error.detail) - engine.lacks
        if not missing:
            raise
        engine.lacks |= missing
        _try(engine, request, driver)


def _document(engine: Engine, request: ExecutionRequest, driver: nvidia.Driver) -> NewContainer:
    engine.client()  # the facts about the engine come with the connection
    surroundings = provision.Surroundings(
        network=NO_NETWORK,
        bind_address="",
        pids_max=NUMBERS.container_pids_max,
        log_max_bytes=NUMBERS.log_max_bytes,
        host_config=gpu_options_on(engine, request.gpus, driver),
        log_driver=engine.traits.log_driver,
    )
    # The scripts may install the command, but they need a shell.
    entrypoint = provision.wrapped(()) if request.scripts else None
    document = provision.container(replace(request, ports=(), mounts=()), surroundings, entrypoint=entrypoint)
    return without(document, engine.lacks)


class Trial:
    """The files of a created container that stands for the one of the request."""

    def __init__(self, engine: Engine, request: ExecutionRequest, container: str) -> None:
        self._engine = engine
        self._request = request
        self._container = container
        self._config: Config = engine.client().inspect_container(container)["Config"]

    def demand_user(self) -> None:
        """Raise ExecutorError if the image does not know the name of the user, or of one of their groups."""
        user, _, group = str(self._config.get("User") or "").partition(":")
        groups = [group, *self._request.workload.group_add]
        for kind, file, asked in (("user", "/etc/passwd", [user]), ("group", "/etc/group", groups)):
            for name in asked:
                if name not in ("", "root") and not name.isdecimal() and self._lacks(file, name):
                    detail = f"the image has no {kind} {name!r} in {file}; name another one, or a number"
                    raise ExecutorError(Cause.START_FAILED, detail)

    def demand_command(self) -> None:
        """Raise ExecutorError if the image has no such program."""
        request, config = self._request, self._config
        line = [*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]
        # The runtime of a device may bring programs, such as nvidia-smi.
        if not line or request.gpus or request.workload.devices or self._engine.runtimes[:1] == ("nvidia",):
            return
        variables = dict(str(entry).partition("=")[::2] for entry in config.get("Env") or ())
        places = places_of(line[0], variables.get("PATH") or PATH, config.get("WorkingDir") or "/")
        there = ""
        for place in places:
            if facts := self._facts(place):
                if facts["linkTarget"] or (facts["mode"] & 0o111 and not facts["mode"] & provision.GO_FOLDER):
                    return
                there = there or place
        if not any(map(self._may_come, places)):
            raise no_command(line[0], there)

    def require_cuda(self) -> None:
        """Raise ExecutorError if the driver of the GPUs is too old for the image."""
        check_cuda(self._request, self._config.get("Env") or ())

    def _lacks(self, file: str, name: str) -> bool:
        """Say whether it is certain that no line of /etc/passwd or /etc/group has the name."""
        path = self._resolved(file)
        if facts := self._facts(path):
            if facts["size"] > NAMES_MAX_BYTES or facts["mode"] & ~0o777:
                return False
            packed, _ = self._engine.client().get_archive(self._container, path)
            lines = b"".join(provision.content_of(list(packed))).decode(errors="replace").splitlines()
            if any(line.strip().startswith(f"{name}:") for line in lines):
                return False
        return not self._may_come(file)

    def _may_come(self, path: str) -> bool:
        """Say whether the real container may have another file at the path than the image."""
        return is_below(path, self._given) or is_below(self._resolved(path), self._given)

    @cached_property
    def _given(self) -> list[str]:
        """The places at which the real container gets mounts and files, also as the image's links lead."""
        request, workload = self._request, self._request.workload
        places = [
            *OF_THE_ENGINE,
            *(self._config.get("Volumes") or ()),
            *workload.unnamed_volumes,
            *(mount.destination for mount in request.mounts),
            *(file.path for file in workload.files),
        ]
        plain = [posixpath.join("/", str(place)) for place in places]
        return [*plain, *map(self._resolved, plain)]

    def _resolved(self, path: str) -> str:
        """Return the absolute path without the links on its way, as far as it exists."""
        resolved, steps = "/", PurePosixPath(path).parts[1:]
        for number, step in enumerate(steps):
            facts = self._facts(posixpath.join(resolved, step))
            if facts is None:
                return posixpath.join(resolved, *steps[number:])
            resolved = posixpath.normpath(posixpath.join(resolved, facts["linkTarget"] or step))
        return resolved

    def _facts(self, path: str) -> PathFacts | None:
        """Return `mode`, `size` and `linkTarget` of a file in the container; None if there is none."""
        try:
            with self._engine.open(
                "HEAD",
                f"/containers/{self._container}/archive",
                params={"path": path},
                read_timeout_s=NUMBERS.docker_timeout_s,
            ) as answer:
                return facts_of(path, decode_json_header(answer.headers["X-Docker-Container-Path-Stat"]))
        except NotFound:
            return None
