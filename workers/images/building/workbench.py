"""Makes one image from another: copies files, changes its settings, runs commands and measures their writes.

A command's container has the rights, the limits and the network of the allocation, and its changes become the next
image. The engine's own builder could limit neither its rights nor its processes.
"""

import hashlib
import json
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, cast

import psutil
import requests
from docker.errors import APIError, DockerException, NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import find_engine_root, measure_free_bytes
from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import HOST, NO_NETWORK
from deployments.formats.archives import END
from deployments.images import dockerfile
from deployments.logs.rules.query import LogQuery
from deployments.rules.progress import build_image_progress
from deployments.secrets.rules.masking import MASK, SecretMasks, build_secret_placeholders
from node.machines.rules.quantities import format_mebibytes
from node.workers.stopping import raise_if_stopping
from workers.docker import logs
from workers.docker.engine import FULL_HINT, Engine, describe_api_error
from workers.docker.proxies import get_build_proxies
from workers.docker.rules import container as container_rules
from workers.docker.rules.confinement import drop_unsupported_limits, parse_refused_limits, relabel_binds
from workers.docker.rules.documents import (
    Config,
    Container,
    EngineEvent,
    NewContainer,
    NewMount,
    omit_fields,
)
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import BuildContext, ExecutionRequest
from workers.firewall.firewall import Firewall
from workers.images.building.layer import LayerWriter, stream_tar_archive
from workers.images.building.log import BuildLog
from workers.images.engine_requests import stream_engine_request
from workers.images.rules import FULL

GENERATED_DOCKERFILE: Final = ".dms-dockerfile"
IGNORED: Final = ".dockerignore"
LAYER_FILE: Final = "layer.tar"
# In this folder of the home, a file for each command of a build names the image that it has made.
STEP_CACHE_FOLDER: Final = "work/steps"
# How the engine names the image of a step in its output.
TRIGGER: Final = re.compile(r"(?:/bin/sh -c #\(nop\) +)?ONBUILD ")
HARMLESS: Final = "LABEL dms.opened=1"
STEP: Final = re.compile(r"^(?: -)?--> ([0-9a-f]{12,64})$", re.MULTILINE)
# Texts about the progress that follow each other faster are lost, so the last one is repeated.
PROGRESS_EVERY_S: Final = 0.7

WATCH_S: Final = 1.0


class BuildDiskWatcher:
    """Measures what a container writes, in a thread of its own: the engine reads the whole layer for it.

    `grown` returns what it has added to its caches.
    """

    def __init__(self, engine: Engine, container: str, grown: Callable[[], int]) -> None:
        self.written = 0
        self._engine, self._container, self._grown = engine, container, grown
        self._ended = threading.Event()

    def __enter__(self) -> BuildDiskWatcher:
        threading.Thread(target=self._run, name="docker-build", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()

    def _run(self) -> None:
        pause_s = WATCH_S
        while not self._ended.wait(pause_s):
            began = time.monotonic()
            with suppress(DockerException, ExecutorError, requests.RequestException):
                document = self._engine.fetch(
                    f"/containers/{self._container}/json",
                    params={"size": "1"},
                    timeout_s=NUMBERS.docker_timeout_s,
                )
                self.written = int(document.get("SizeRw") or 0) + self._grown()
            pause_s = max(WATCH_S, 10 * (time.monotonic() - began))


# Options of a container that the commands of its build have, too.


@dataclass(frozen=True, slots=True)
class RunExtras:
    """The things that the container of one command has besides its image.

    `tmpfs` has the options for each path. `secrets` never enter the log. `grown` returns how many bytes it has added
    to its caches.
    """

    binds: Sequence[NewMount] = ()
    tmpfs: Mapping[str, str] = field(default_factory=dict)
    secrets: Sequence[bytes] = field(default=(), repr=False)
    grown: Callable[[], int] = lambda: 0


@dataclass(frozen=True, slots=True)
class RunResult:
    """The result of a command. The `image` lacks what it did in `volumes`, the engine's names by their paths."""

    image: str
    volumes: Mapping[str, str]


class Workbench:
    """The engine, for one build. `made` has the ids of all images that came from it."""

    def __init__(
        self,
        engine: Engine,
        firewall: Firewall,
        home: Path,
        request: ExecutionRequest,
        context: BuildContext,
        log: BuildLog,
    ) -> None:
        self.made: list[str] = []
        self._engine = engine
        self._firewall = firewall
        self._home = home
        self._request = request
        assert request.workload.build is not None
        self.build = request.workload.build
        self.proxies = get_build_proxies(engine, request)
        self._context = context
        self._log = log
        self._name = (
            container_rules.format_container_name(request.node_did, request.execution_id)
            + container_rules.BUILD_SUFFIX
        )
        self._written = self._checked_bytes = 0
        self._step, self._report_at = "", 0.0
        self._output_bytes = self._written_in_step = 0
        self._progress = build_image_progress()
        self._began_at = self._advanced_at = time.monotonic()
        self._abort_reason = ""
        self._check_at = 0.0

    def report_step(self, where: str, what: str) -> None:
        """Say in the log and to whoever waits which step begins."""
        self._log.write(f"{where}: {what}\n")
        self._step, self._output_bytes, self._written_in_step = where, 0, 0
        self._report_progress()

    @contextmanager
    def pause_clock(self) -> Iterator[None]:
        """Do not count the time of the block as that of the build. The pull of a base image has its own limit."""
        paused_at = time.monotonic()
        yield
        self._advanced_at = time.monotonic()
        self._began_at += self._advanced_at - paused_at

    def _report_progress(self) -> None:
        """Report the step with what it has printed and written, which shows that a long command is at work."""
        output = f"{self._output_bytes:,} bytes of output" if self._output_bytes else ""
        files = f"{format_mebibytes(self._written_in_step)} written" if self._written_in_step else ""
        progress, now = (
            build_image_progress(", ".join(filter(None, (self._step, output, files)))),
            time.monotonic(),
        )
        if progress != self._progress:
            self._progress, self._advanced_at = progress, now
        self._report_at = now + PROGRESS_EVERY_S
        self._request.progress(progress)

    def write(self, text: str) -> None:
        """Append to the log."""
        self._log.write(text)

    def raise_if_aborted(self, written: int = 0) -> None:
        """Raise ExecutorError if the build must end, for example because `written` more bytes have no room."""
        raise_if_stopping()
        if (now := time.monotonic()) > self._check_at:
            self._check_at = now + WATCH_S
            self._should_abort(self._written + written)
            self._require_not_aborted()

    def fetch_config(self, image: str) -> Config:
        """Return what containers of an image begin with."""
        if image == dockerfile.SCRATCH:
            return {}
        with self._engine.translate_errors("looking for an image of the build"):
            document = self._engine.client().inspect_image(image)  # type: ignore[no-untyped-call]
        return cast("Config", document.get("Config") or {})

    def copy_for_owner(self, image: str, label: str) -> str:
        """Return the owner's own copy of an image, with a line `LABEL` and without its ONBUILD instructions.

        The engine takes the result of a step from any earlier build that began with the same image. The copy never
        comes from this cache, so the builds of two owners share no step.
        """

        def copy() -> str:
            if self._engine.traits.podman and image != dockerfile.SCRATCH:
                plain = self._strip_hidden_triggers(image)
            else:
                plain = self._strip_triggers(image) if self.fetch_config(image).get("OnBuild") else image
            return self._build_lines([f"FROM {plain}", label], cached=False)

        return self.get_or_build_step([image], copy)[0]

    def apply_lines(self, image: str, lines: Sequence[str]) -> str:
        """Let the engine carry out instructions that run nothing; return the new image."""
        if not lines:
            return image
        return self._build_lines([f"FROM {image}", *lines], cached=not self.build.no_cache)

    def apply_layer(self, image: str, layer: LayerWriter) -> str:
        """Return the image with the entries of a layer, which keep their owners and modes.

        The builder unpacks them, and not a container, in which the volumes of the image would swallow some.
        """
        if not layer.size:
            return image

        def add() -> str:
            lines = f"FROM {image}\nADD {LAYER_FILE} /\n".encode()
            files = {
                GENERATED_DOCKERFILE: (len(lines), [lines]),
                LAYER_FILE: (layer.size + len(END), layer.iter_chunks()),
            }
            return self._build_archive(stream_tar_archive(files), cached=False)

        self._written += layer.size
        return self.get_or_build_step([image, layer.digest], add)[0]

    @contextmanager
    def run_command(
        self, image: str, command: Sequence[str], extras: RunExtras, *, offline: bool
    ) -> Iterator[RunResult]:
        """Run a command in a container of the image, and give the result. Its volumes exist until the block ends."""
        document = self._build_document(image, command, NO_NETWORK if offline else self._choose_network())
        document["HostConfig"] |= {"Mounts": list(extras.binds), "Tmpfs": dict(extras.tmpfs)}
        if self._engine.traits.selinux:  # a build mounts only what the node has made for it
            sources = [bind["Source"] for bind in extras.binds]
            document["HostConfig"] = relabel_binds(document["HostConfig"], sources)
        container = self._create_container(document)
        try:
            mounted = self._run_and_log(container, extras).get("Mounts") or ()
            volumes = {
                mount["Destination"]: mount["Name"] for mount in mounted if mount.get("Type") == "volume"
            }
            yield RunResult(self._commit(container, self.fetch_config(image)), volumes)
        finally:
            self._remove(container)

    def _build_lines(self, text: Sequence[str], *, cached: bool) -> str:
        """Give the engine the lines of a Dockerfile with one stage, and return its image."""
        # The steps do not see the files that .dockerignore names.
        own = {
            GENERATED_DOCKERFILE: "\n".join(text).encode() + b"\n",
            IGNORED: f"{GENERATED_DOCKERFILE}\n{IGNORED}\n".encode(),
        }
        return self._build_archive(
            _abort_on_refusal(self._context.archive(own, dockerfile.list_context_sources(text))),
            cached=cached,
        )

    def _build_archive(self, archive: Iterator[bytes], *, cached: bool) -> str:
        params = {
            "version": "1",
            "dockerfile": GENERATED_DOCKERFILE,
            "rm": "1",
            "forcerm": "1",
            "networkmode": NO_NETWORK,
        }
        if not cached:
            params["nocache"] = "1"
        image_id = ""
        steps: list[str] = []
        try:
            for event in self._post("/build", params, archive, "application/x-tar"):
                image_id = str((event.get("aux") or {}).get("ID") or image_id)
                steps += STEP.findall(str(event.get("stream") or ""))
        except ExecutorError:
            # The engine keeps the last step that worked. Docker names the image of FROM first.
            self.made += steps[0 if self._engine.traits.podman else 1 :][-1:]
            raise
        if not image_id:
            raise _build_error("the engine returned no image")
        self.made.append(image_id)
        return image_id

    def _strip_triggers(self, image: str) -> str:
        """Return the image without its ONBUILD instructions, which the engine would carry out by itself."""
        container = self._create_container({"Image": image, "Entrypoint": ["-"], "Cmd": []})
        try:
            return self._commit(container, {**self.fetch_config(image), "OnBuild": []})
        finally:
            self._remove(container)

    def _strip_hidden_triggers(self, image: str) -> str:
        """Do the same on Podman, which shows no such instructions, but would run them without any limit.

        The history tells of honest ones. Podman cannot empty the list, so a harmless instruction replaces all others.
        """
        with self._engine.translate_errors("looking for an image of the build"):
            history = self._engine.client().history(image)  # type: ignore[no-untyped-call]
        if any(TRIGGER.match(str(history_entry.get("CreatedBy"))) for history_entry in history):
            raise _build_error(
                "Podman cannot build on an image with ONBUILD; use an image without it, or Docker"
            )
        config = self.fetch_config(image)
        # Podman creates no container without a command.
        command = config.get("Cmd") or ([] if config.get("Entrypoint") else ["/bin/sh"])
        container = self._create_container({"Image": image, "Cmd": command})
        try:
            return self._commit(container, {**config, "Cmd": command, "OnBuild": [HARMLESS]})
        finally:
            self._remove(container)

    def get_or_build_step(self, parts: Sequence[object], make: Callable[[], str]) -> tuple[str, bool]:
        """Return the image that `make` gives, and whether an earlier build of the owner made it of the same `parts`."""
        key = json.dumps([self._request.node_did, self._request.owner_did, *parts])
        place = self._home / STEP_CACHE_FOLDER / hashlib.sha256(key.encode()).hexdigest()
        if not self.build.no_cache and (before := self._find_cached_image(place)):
            return before, True
        image_id = make()
        place.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        place.write_text(image_id)
        return image_id, False

    def _find_cached_image(self, place: Path) -> str:
        """Return the image that the file names, if the engine still has it."""
        try:
            # The file is empty while another build writes it, and after a crash at that moment.
            if not (image_id := place.read_text()):
                return ""
            with self._engine.translate_errors("looking for an image of the build", passthrough=(NotFound,)):
                self._engine.client().inspect_image(image_id)  # type: ignore[no-untyped-call]
        except FileNotFoundError:
            return ""
        except NotFound:
            place.unlink(missing_ok=True)
            return ""
        place.touch()
        return image_id

    def _choose_network(self) -> str:
        """Return the network of a command. `require_confinement` has checked whether the owner may have the host's."""
        requested = self.build.network
        return requested if requested in (NO_NETWORK, HOST) else self._firewall.prepare_network(self._request)

    def _build_document(self, image: str, command: Sequence[str], network: str) -> NewContainer:
        """Return the engine's document of the container: like that of the allocation, but without what it offers."""
        service = self._request.workload
        workload = Workload(
            image=image,
            # The engine's init program would leave an empty file in the image, at the place where it is mounted.
            init=False,
            network_mode=network if network == HOST else "",
            dns=service.dns,
            dns_search=service.dns_search,
            dns_opt=service.dns_opt,
            extra_hosts=self.build.extra_hosts,
            shm_size=self.build.shm_size or container_rules.DOCKER_SHM_BYTES,
        )
        bare = replace(self._request, workload=workload, ports=(), mounts=(), copies=(), gpus=(), dns_name="")
        surroundings = container_rules.HostSettings(
            network=network,
            bind_address="",
            pids_max=NUMBERS.container_pids_max,
            log_max_bytes=NUMBERS.log_max_bytes,
            host_config={},
            log_driver=self._engine.traits.log_driver,
            ram_total_bytes=psutil.virtual_memory().total,
        )
        document = container_rules.build_container_document(bare, surroundings, entrypoint=command)
        # These would become a part of the image.
        return omit_fields(document, ("Labels", "Healthcheck"))

    def _create_container(self, document: NewContainer) -> str:
        """Return the id of a new container. One that a killed worker has left behind is removed."""
        client = self._engine.client()
        with self._engine.translate_errors("creating a container for the build"):
            for _ in range(3):
                fit = drop_unsupported_limits({"HostConfig": {}} | document, self._engine.lacks)
                try:
                    return str(client.create_container_from_config(fit, name=self._name)["Id"])  # type: ignore[no-untyped-call]
                except APIError as error:
                    missing = parse_refused_limits(describe_api_error(error)) - self._engine.lacks
                    if error.status_code == 409:
                        self._remove(self._name)
                    elif missing:
                        self._engine.lacks |= missing
                    else:
                        raise
        raise ExecutorError(
            Cause.START_FAILED, "the engine keeps an old container of this build", transient=True
        )

    def _run_and_log(self, container: str, extras: RunExtras) -> Container:
        """Start the container, write its output to the log, and return the engine's document of it after its end."""
        with self._engine.translate_errors("starting a command of the build"):
            self._engine.client().start(container)
        hidden = SecretMasks(
            tuple(
                (part, MASK) for value in extras.secrets for part, _ in build_secret_placeholders(value, b"")
            )
        )
        with BuildDiskWatcher(self._engine, container, extras.grown) as watch:
            output = logs.read_engine_log(
                self._engine,
                container,
                LogQuery(follow=True),
                lambda: self._should_abort(self._written + watch.written),
            )
            for batch in hidden.mask_log(output):
                text = b"".join(payload for _, _, payload in batch)
                self._log.write(text)
                self._output_bytes += len(text)
        self._require_not_aborted()
        with self._engine.translate_errors("looking for the end of a command"):
            while (document := self._engine.client().inspect_container(container))["State"].get("Running"):
                time.sleep(0.02)
        state = document["State"]
        self._written += watch.written
        if state.get("OOMKilled"):
            limit_mib = max(self._request.ram_limit_bytes, self._request.ram_bytes) >> 20
            raise _build_error(
                f"a command needs more memory than the {limit_mib} MiB that the service may use"
            )
        if code := int(state.get("ExitCode") or 0):
            raise _build_error(f"a command ended with code {code}")
        return cast("Container", document)

    def _should_abort(self, written: int = 0) -> bool:
        """Say whether the build must end now, and remember why. This also proves that it is alive."""
        if written > self._written:
            self._written_in_step = written - self._written
        if time.monotonic() > self._report_at:
            self._report_progress()
        self._abort_reason = self._abort_reason or self._describe_timeout()
        if not self._abort_reason and written > self._checked_bytes:
            self._checked_bytes = written
            if full := self._request.too_large(written):
                self._abort_reason = f"it does not fit: {full}"
        root = find_engine_root(self._home)
        free = measure_free_bytes(root) if root else None
        if not self._abort_reason and free is not None and free < NUMBERS.home_min_free_bytes:
            # These words make the node delete unused images and try again.
            self._abort_reason = f"{FULL}; {FULL_HINT}"
        return bool(self._abort_reason) or self._request.cancelled()

    def _describe_timeout(self) -> str:
        """Return why the build's time is over, if it is. A guest's build is not billed, so it has a fixed time."""
        now, limit_s = time.monotonic(), NUMBERS.image_build_s
        if now > self._advanced_at + limit_s:
            return f"it has made no progress for {limit_s:g} s"
        if self._request.is_guest and now > self._began_at + limit_s:
            return f"it took longer than the {limit_s:g} s that this machine gives to a guest's build"
        return ""

    def _require_not_aborted(self) -> None:
        """Raise ExecutorError if the build had to end."""
        if self._request.cancelled():
            raise ExecutorError(Cause.STOPPED, "cancelled while its image was being built")
        if self._abort_reason:
            raise _build_error(self._abort_reason)

    def _commit(self, container: str, config: Config) -> str:
        """Return the new image with the files of a container, and the `config` of the image from which it came."""
        # An empty list, unlike none, is not replaced by the command of the container.
        body = {**config, "Entrypoint": config.get("Entrypoint") or [], "Cmd": config.get("Cmd") or []}
        params = {"container": container, "pause": "0"}
        image_id = ""
        for event in self._post("/commit", params, json.dumps(body).encode(), "application/json"):
            image_id = str(event.get("Id") or image_id)
        self.made.append(image_id)
        return image_id

    def _post(
        self, path: str, params: dict[str, str], body: bytes | Iterator[bytes], kind: str
    ) -> Iterator[EngineEvent]:
        """Yield the engine's answers. Closing the connection ends what it does."""
        headers = {"Content-Type": kind}
        with self._engine.translate_errors("building its image", Cause.BUILD_FAILED):
            for event in stream_engine_request(
                self._engine,
                "POST",
                path,
                params=params,
                headers=headers,
                body=body,
                stopped=self._should_abort,
            ):
                if "error" in event:
                    raise _build_error(str(event["error"]))
                yield event
        self._require_not_aborted()

    def _remove(self, container: str) -> None:
        with suppress(APIError, ExecutorError, OSError):
            self._engine.client().remove_container(container, v=True, force=True)


def prune_step_cache(home: Path) -> None:
    """Delete the results of commands that no build has used for as long as the node keeps an unused image."""
    before = time.time() - NUMBERS.image_kept_s
    for place in (home / STEP_CACHE_FOLDER).glob("*"):
        with suppress(FileNotFoundError):
            if place.stat().st_mtime < before:
                place.unlink()


def _build_error(reason: str) -> ExecutorError:
    return ExecutorError(Cause.BUILD_FAILED, reason)


def _abort_on_refusal(archive: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the archive; a part that was damaged meanwhile breaks the connection."""
    try:
        yield from archive
    except Refusal as refusal:
        raise OSError(refusal.detail) from refusal
