"""Builds an image from installed programs. The engine keeps it, because an import of gigabytes takes minutes."""

import hashlib
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from docker import DockerClient

from tests.support.apps.installed import Installed
from tests.support.builds import build_lock
from tests.support.engine import connect_to_engine
from tests.support.programs import PATIENCE_S, make_layer, write_script
from workers.images import base_files

PATH = "/opt/conda/bin:/opt/packages/bin:/usr/local/bin:/usr/bin:/bin"


def make_user_line(name: str, uid: int, gid: int) -> str:
    """Return the line of a Dockerfile that adds a user with a home."""
    return (
        f"RUN echo {name}:x:{uid}:{gid}::/home/{name}:/bin/bash >>/etc/passwd && echo {name}:x:{gid}: >>/etc/group"
        f" && mkdir -p /home/{name} && chown {uid}:{gid} /home/{name}"
    )


@dataclass(frozen=True)
class System(Installed):
    """This machine's shell, Python and `tools`, and the libraries that they and `contents` need."""

    place = ""
    contents: tuple[Installed, ...]
    tools: tuple[str, ...]
    python: str = sys.version
    # The cache must not outlive the code that chooses the files.
    recipe: str = hashlib.sha256(Path(base_files.__file__).read_bytes()).hexdigest()

    def fill(self, folder: Path) -> None:
        layer = make_layer([content.folder() for content in self.contents], ("bash", "env", *self.tools))
        layer.add_link("bin/bash", "/usr/bin/bash")
        folder.mkdir()
        subprocess.run(["tar", "-xpC", folder], input=layer.build_tar(), check=True)


@dataclass(frozen=True, kw_only=True)
class Image:
    """A real program in the place of its makers' image.

    `official` is the image that the template names. `layout` has the lines of a Dockerfile that give the user, the
    working folder, the entry point and the variables of that image. `files` has texts by their paths.
    """

    official: str
    contents: tuple[Installed, ...] = ()
    tools: tuple[str, ...] = ()
    files: Mapping[str, str] = field(default_factory=dict)
    layout: str

    def build(self, engine_address: str = "") -> str:
        """Make sure that an engine has the image, by default that of the tests. Return its name."""
        program = self.official.rpartition("/")[2].partition(":")[0]
        system = System(self.contents, self.tools)
        name = f"dms-test/{program}:{hashlib.sha256(repr((self, system)).encode()).hexdigest()[:12]}"
        with (
            build_lock(name),
            closing(DockerClient(engine_address) if engine_address else connect_to_engine()) as engine,
        ):
            engine.api.timeout = PATIENCE_S
            if not engine.images.list(name):
                self._lay_out(engine, self._import(engine, system), name)
        return name

    def _import(self, engine: DockerClient, system: System) -> str:
        name = f"dms-test/programs:{system.key}"
        if not engine.images.list(name):
            command = ["tar", "--create", "--owner=0", "--group=0", "-C", system.root(), "."]
            for content in self.contents:
                command += ["-C", content.root(), content.place]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as tar:
                answer = engine.api.import_image_from_data(
                    iter(lambda: tar.stdout.read(1 << 20), b""),
                    repository=name,
                    changes=[f"ENV PATH={PATH}", "ENV PYTHONPATH=/opt/packages"],
                )
            assert tar.returncode == 0, command
            assert engine.images.list(name), answer
        return name

    def _lay_out(self, engine: DockerClient, base: str, name: str) -> None:
        with tempfile.TemporaryDirectory() as context:
            lines = [f"FROM {base}"]
            for number, (path, text) in enumerate(self.files.items()):
                write_script(Path(context, str(number)), text)
                lines.append(f"COPY {number} {path}")
            Path(context, "Dockerfile").write_text("\n".join([*lines, self.layout]))
            engine.images.build(path=context, tag=name, forcerm=True, pull=False, network_mode="none")
