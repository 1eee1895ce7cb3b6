"""Builds an image for the site's own work from some programs of this machine, so that it needs no registry."""

import os
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from docker.errors import ImageNotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from workers.docker.engine import Engine
from workers.images import base
from workers.images.base_files import BaseImageLayer, list_shared_libraries

# Programs for administrators are not on an ordinary user's PATH.
SBIN_FOLDERS: Final = ("/usr/local/sbin", "/usr/sbin", "/sbin")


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
            base.require_same_platform(engine.client(), self.reference)
            base.import_layer_as_image(
                engine.client(), self.reference, self.build_layer(), timeout_s=NUMBERS.docker_timeout_s
            )

    def run_with_image[Result](self, engine: Engine, lock: Path, work: Callable[[], Result]) -> Result:
        """Do something that creates a container of the image, and build the image if it is missing."""
        with suppress(ImageNotFound):
            return work()
        self.ensure(engine, lock)
        return work()
