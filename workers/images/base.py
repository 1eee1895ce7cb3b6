"""Builds the base image and the site's helper images from this machine's programs, without a registry.

The base image `dms.local/base:1` offers `sh`, the usual small tools, `wget -q -O - URL` and `httpd -f -p PORT -h
FOLDER`. On a machine with busybox it holds only busybox. Otherwise it holds the machine's shell, tools and Python with
their shared libraries, and two small replacements for wget and httpd. Limit the time of wget with `timeout 5 wget ..`,
because Debian 12's busybox crashes on `wget -T`.

The site's own helpers run in `dms.local/files`, which never has busybox, so they work alike on every machine.
"""

import os
import platform
import shutil
import sys
import sysconfig
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from docker import APIClient
from docker.errors import APIError, DockerException, ImageNotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.rules.images import FETCH, OWN
from workers.docker.engine import Engine
from workers.images.base_files import (
    BaseImageLayer,
    build_busybox_layer,
    build_host_tools_layer,
    list_shared_libraries,
)
from workers.images.engine_requests import parse_engine_event
from workers.volumes.fetch.image import add_fetch_command

REPOSITORY = OWN
REFERENCE = "dms.local/base:1"
# The machine's shell, tools and Python, for the site's own helpers. No ensemble can name it.
# The tag is Python's version: the node builds only a missing image, and an older Python cannot run the helpers.
WITH_PYTHON = f"dms.local/files:{sysconfig.get_python_version()}"
CONTENT_LABEL = "dms.content"
MACHINES = {"x86_64": "amd64", "amd64": "amd64", "aarch64": "arm64", "arm64": "arm64"}
PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"

# Programs for administrators are not on an ordinary user's PATH.
SBIN_FOLDERS: Final = ("/usr/local/sbin", "/usr/sbin", "/sbin")


def ensure_base_image(client: APIClient, *, timeout_s: float, reference: str = REFERENCE) -> str:
    """Make sure that the engine has one of the images with the current content, and return the hash of this content.

    The caller must hold a lock. DockerException says why the image cannot be built here.
    """
    require_same_platform(client, reference)
    return import_layer_as_image(client, reference, _build_layer(reference), timeout_s=timeout_s)


def run_with_helper_image[Result](client: APIClient, lock: Path, work: Callable[[], Result]) -> Result:
    """Do something that creates a container of WITH_PYTHON, and build that image if it is missing."""
    with suppress(ImageNotFound):
        return work()
    with hold_file_lock(lock):
        ensure_base_image(client, timeout_s=NUMBERS.docker_timeout_s, reference=WITH_PYTHON)
    return work()


def build_missing_base_images(client: APIClient, *, timeout_s: float) -> None:
    """Build those of the node's own images that the engine lacks. The caller must hold a lock."""
    for reference in (REFERENCE, WITH_PYTHON):
        if not client.images(reference, quiet=True):
            ensure_base_image(client, timeout_s=timeout_s, reference=reference)


def import_layer_as_image(
    client: APIClient, reference: str, layer: BaseImageLayer, *, timeout_s: float, changes: Sequence[str] = ()
) -> str:
    """Make sure that the engine has the image `reference` with the content of `layer`, and return its hash.

    `changes` are lines as in a Dockerfile.
    """
    digest, old = layer.digest(), ""
    try:
        image = client.inspect_image(reference)  # type: ignore[no-untyped-call]
        if ((image.get("Config") or {}).get("Labels") or {}).get(CONTENT_LABEL) == digest:
            return digest
        old = str(image["Id"])
    except ImageNotFound:
        pass
    repository, _, tag = reference.rpartition(":")
    response = client.post(
        f"{client.base_url}/v{client.api_version}/images/create",
        params={
            "fromSrc": "-",
            "repo": repository,
            "tag": tag,
            "changes": [f"LABEL {CONTENT_LABEL}={digest}", f"ENV PATH={PATH}", 'CMD ["/bin/sh"]', *changes],
        },
        data=layer.build_tar(),
        headers={"Content-Type": "application/tar"},
        timeout=timeout_s,
    )
    # A failure after the first byte arrives as a line in a body with status 200.
    for line in response.text.splitlines():
        event = parse_engine_event(line) or {}
        if "error" in event or not response.ok:
            raise DockerException(str(event.get("error") or event.get("message") or line))
    if old:
        with suppress(APIError):  # containers may still use it
            client.remove_image(old)
    return digest


def require_same_platform(client: APIClient, reference: str) -> None:
    """Raise DockerException if programs of this machine do not run where the engine is."""
    version = client.version()
    local_arch, engine_arch = (
        MACHINES.get(platform.machine().lower(), platform.machine()),
        version.get("Arch"),
    )
    if sys.platform != "linux" or version.get("Os") != "linux" or local_arch != engine_arch:
        raise DockerException(
            f"programs of this machine ({sys.platform}/{local_arch}) do not run on the machine of the engine "
            f"({version.get('Os')}/{engine_arch}); name an image of a registry instead of {reference}"
        )


def _build_layer(reference: str) -> BaseImageLayer:
    layer = (None if reference in (WITH_PYTHON, FETCH) else build_busybox_layer()) or build_host_tools_layer()
    if layer is None:
        raise DockerException(f"{reference} cannot be built: there is no `sh` on the PATH of this site")
    return add_fetch_command(layer) if reference == FETCH else layer


def find_host_program(name: str) -> Path | None:
    """Return the file of a program of this machine; None if it is not installed."""
    path = shutil.which(name, path=os.pathsep.join([os.environ.get("PATH", os.defpath), *SBIN_FOLDERS]))
    return Path(path).resolve() if path else None


@dataclass(frozen=True)
class ProgramImage:
    """An image with programs in /bin, and their libraries. `needed` names the Debian package of each program.

    The image has the `optional` programs if the machine has them. An engine keeps an image that it has, so another
    list of programs needs another tag in `reference`.
    """

    reference: str
    needed: Mapping[str, str]
    optional: tuple[str, ...] = ()

    def list_missing_packages(self) -> list[str]:
        """Return the packages that the machine lacks for this image."""
        return sorted({package for name, package in self.needed.items() if find_host_program(name) is None})

    def build_layer(self) -> BaseImageLayer:
        """Return the files of the image."""
        programs = {
            name: file for name in (*self.needed, *self.optional) if (file := find_host_program(name))
        }
        layer = BaseImageLayer()
        layer.copy_programs(programs)
        layer.copy_libraries(list_shared_libraries(programs.values()))
        return layer

    def ensure(self, engine: Engine, lock: Path) -> None:
        """Give the engine the image with today's programs. DockerException says why that is impossible."""
        with hold_file_lock(lock):
            require_same_platform(engine.client(), self.reference)
            import_layer_as_image(
                engine.client(), self.reference, self.build_layer(), timeout_s=NUMBERS.docker_timeout_s
            )

    def run_with_image[Result](self, engine: Engine, lock: Path, work: Callable[[], Result]) -> Result:
        """Do something that creates a container of the image, and build the image if it is missing."""
        with suppress(ImageNotFound):
            return work()
        self.ensure(engine, lock)
        return work()
