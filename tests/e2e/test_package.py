"""The package as people install it: built here, installed beside other packages, without the checkout."""

import json
import os
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from dmsweb.client_package.wheel import build_client_wheel
from dmsweb.manual.pages import load_chapters, map_attachments, map_page_sources
from tests.support.require import require
from tests.support.wheel import build_wheel, read_locked_versions

MEGABYTE = 1_000_000
LARGEST = 15 * MEGABYTE
FOREIGN = "NAME = 'a package of somebody else'\n"


@dataclass
class Environment:
    """A virtual environment with the package, and a home for its site."""

    folder: Path
    wheel: Path

    @property
    def packages(self) -> Path:
        """Its site-packages."""
        return next(self.folder.glob("venv/lib/python*/site-packages"))

    def pip(self, *arguments: str) -> None:
        """Run pip of this process on the environment."""
        command = [sys.executable, "-m", "pip", "--python", str(self.folder / "venv"), *arguments]
        subprocess.run(command, check=True, capture_output=True, text=True)

    def variables(self, home: str) -> dict[str, str]:
        """Return the environment of a person's shell, with a home of this name."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("DMS_", "PYTHON"))}
        return {**kept, "DMS_HOME": str(self.folder / home), "DMS_P2P": "off", "DMS_FIREWALL": "off"}

    def dms(self, *arguments: str, timeout_s: float = 300) -> subprocess.CompletedProcess[str]:
        """Run the installed command in an empty folder, with a locale that knows only ASCII."""
        environment = {**self.variables("home ë"), "LC_ALL": "C"}
        (self.folder / "empty").mkdir(exist_ok=True)
        return subprocess.run(
            [self.folder / "venv" / "bin" / "dms", *arguments],
            cwd=self.folder / "empty",
            env=environment,
            capture_output=True,
            text=True,
            timeout=timeout_s,
        )

    def files(self) -> dict[str, int]:
        """Return the files of site-packages, without compiled ones, and when each was written."""
        return {
            str(path.relative_to(self.packages)): path.stat().st_mtime_ns
            for path in self.packages.rglob("*")
            if path.is_file() and path.suffix != ".pyc"
        }


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Environment]:
    """The package in an environment that finds its dependencies among those of the tests."""
    folder = tmp_path_factory.mktemp("a package")
    environment = Environment(folder, build_wheel(folder))
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(folder / "venv")], check=True)
    dependencies = sysconfig.get_path("purelib")
    (environment.packages / "tests.pth").write_text(f"import sys; sys.path.append({dependencies!r})\n")
    (environment.packages / "node").mkdir()
    (environment.packages / "node" / "__init__.py").write_text(FOREIGN)
    environment.pip("install", "--no-deps", "--no-index", "--no-compile", str(environment.wheel))
    yield environment
    if (folder / "venv" / "bin" / "dms").exists():
        environment.dms("down")


@pytest.mark.timeout(400)
def test_the_demo_runs_and_writes_nothing_beside_its_home(installed: Environment) -> None:
    require("docker")
    before = installed.files()
    done = installed.dms("demo", "--once", "--json")
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    answer = json.loads(done.stdout)
    assert (answer["status"], answer["log"]) == ("Completed", "hello from hello\n")
    assert installed.files() == before
    assert list((installed.folder / "empty").iterdir()) == []


def test_help_has_every_page_and_picture_of_the_manual(installed: Environment) -> None:
    listing = (
        "from dmsweb.manual.pages import *; "
        "print(load_chapters(), *map_page_sources(), *sorted(map_attachments()))"
    )
    python = installed.folder / "venv" / "bin" / "python"
    found = subprocess.check_output([python, "-I", "-c", listing], cwd=installed.folder, text=True)
    assert found == " ".join([str(load_chapters()), *map_page_sources(), *sorted(map_attachments())]) + "\n"


def test_package_is_small_and_its_messages_use_the_installed_command_name(installed: Environment) -> None:
    assert installed.wheel.stat().st_size < LARGEST
    assert {path.name for path in installed.packages.glob("dmsweb*")} >= {"dmsweb"}
    assert "./dms" not in installed.dms("key", "did", "nobody").stderr
    assert "neither tests nor benchmarks" in installed.dms("test").stderr


def test_the_extra_pins_every_package_of_the_lock_file(installed: Environment) -> None:
    (package,) = metadata.distributions(name="dmsweb", path=[str(installed.packages)])
    wanted = [Requirement(line) for line in package.requires or () if "extra ==" in line]
    pinned = {one.name: str(one.specifier) for one in wanted if one.marker.evaluate({"extra": "locked"})}
    assert pinned == {
        name: f"=={version}" for name, version in read_locked_versions("requirements.txt").items()
    }
    assert package.metadata.get_all("Provides-Extra") == ["locked"]


def test_installed_server_builds_the_same_client_as_the_checkout(installed: Environment) -> None:
    code = "from dmsweb.client_package.wheel import *; print(build_client_wheel().sha256)"
    digest = subprocess.check_output([installed.folder / "venv/bin/python", "-I", "-c", code], text=True)
    assert digest.strip() == build_client_wheel().sha256


def test_uninstall_removes_the_whole_package(installed: Environment) -> None:
    installed.pip("uninstall", "--yes", "dmsweb")
    left = {path.name for path in installed.packages.iterdir() if path.name != "__pycache__"}
    assert left == {"node", "tests.pth"}
    assert not (installed.folder / "venv/bin/dms").exists()
    assert (installed.packages / "node" / "__init__.py").read_text() == FOREIGN
