"""Copies of the product that the service runs. Each needs nothing but Python, and stays when its source goes.

/opt/dms/releases/0.2.0-1a2b3c4d/    a virtual environment with dmsweb and the packages of its lock files
/opt/dms/current                     a link to the one that runs

They belong to root, because root runs them, too. The service's user can only read them.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import metadata
from importlib.util import cache_from_source
from pathlib import Path, PurePath

from capabilities.rules.product import INSTALLED, ROOT
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.launch import p2p_packages
from dmsweb.launch.service import places

RELEASES = places.CODE / "releases"
LOCKS = ("requirements.txt", p2p_packages.LOCK, p2p_packages.COINCURVE_LOCK)
LOCKED = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]*)==", re.ASCII)
# The marker of one build. Nodes of a site compare it, so that all of them follow a release without migrations, too.
BUILD = Path("dmsweb", "_rooms", "build")
STATIC = "dmsweb/_rooms/staticfiles"
DIGITS = 8
KEPT = 2
# By default, uv installs below the home of its user.
INSTALL_SHARED_PYTHON = (
    'sudo UV_PYTHON_BIN_DIR=/usr/local/bin "$(command -v uv)" python install --install-dir /opt/python '
    + sysconfig.get_python_version()
)
SCRIPT = """#!{python} -P
import sys

from dmsweb.__main__ import main

sys.exit(main())
"""


def copy_running_release(report: Callable[[str], object]) -> Path:
    """Copy the running code and its packages to the folder of this release, unless it exists; return the folder."""
    if places.HOME.p2p_needed_file.exists():
        p2p_packages.install_if_managed()
    own = dict(_iter_product_files())
    build = _compute_build_hash(own)
    # With another name, an upgrade to the same build can add the packages of libp2p.
    extra = "" if p2p_packages.describe_why_missing(ROOT) else "-p2p"
    folder = RELEASES / f"{get_release_version()}-{build}{extra}"
    if folder.is_dir():
        return folder
    report(f"copying release {folder.name} to {folder}")
    with _build_environment(folder) as packages:
        for target, source in (*_iter_package_files(), *own.items()):
            copy_with_bytecode(source, packages / target)
        (packages / BUILD).write_text(build)
    return folder


def copy_with_bytecode(source: Path, target: Path) -> None:
    """Copy a file, and its bytecode if it has any. Compiling all packages again would take most of an installation."""
    target.parent.mkdir(parents=True, exist_ok=True)
    # The copy keeps its time of change, by which Python sees whether the bytecode is current.
    shutil.copy2(source, target)
    if source.suffix == ".py" and (bytecode := Path(cache_from_source(source))).is_file():
        copy_with_bytecode(bytecode, Path(cache_from_source(target)))


def unpack(name: str, fill: Callable[[Path], object]) -> Path:
    """Make the folder of the release `name`, whose packages `fill` puts into site-packages; return the folder."""
    folder = RELEASES / name
    if not folder.is_dir():
        with _build_environment(folder) as packages:
            fill(packages)
    return folder


def get_site_packages(folder: Path) -> Path:
    """Return the site-packages of a release."""
    return next(folder.glob("lib/python*/site-packages"))


def activate(folder: Path) -> None:
    """Let the service run this release from its next start on."""
    fresh = places.CODE / ".current.new"
    fresh.unlink(missing_ok=True)
    fresh.symlink_to(folder)
    fresh.replace(places.CURRENT)


def find_current() -> Path | None:
    """Return the folder of the release that the service runs; None if there is none."""
    return places.CURRENT.resolve() if places.CURRENT.exists() else None


def delete_old_releases() -> None:
    """Delete old releases. The one that runs and the one before it stay."""
    folders = sorted(
        (path for path in RELEASES.glob("*") if path.is_dir()), key=lambda path: path.stat().st_mtime
    )
    for folder in folders[:-KEPT]:
        if folder != find_current():
            shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _build_environment(folder: Path) -> Iterator[Path]:
    """Yield the site-packages of a new environment, which gets its name when it is complete and starts."""
    fresh = folder.with_name(f".{folder.name}")
    shutil.rmtree(fresh, ignore_errors=True)
    fresh.parent.mkdir(parents=True, exist_ok=True)
    for parent in (places.CODE, RELEASES):
        parent.chmod(0o755)
    try:
        places.run_system_command(
            [_locate_shared_python(), "-m", "venv", "--without-pip", str(fresh)],
            "creating the virtual environment",
        )
        packages = get_site_packages(fresh)
        yield packages
        command = fresh / "bin" / "dms"
        command.write_text(SCRIPT.format(python=folder / "bin" / "python"))
        command.chmod(0o755)
        python = str(fresh / "bin" / "python")
        places.run_system_command(
            [python, "-m", "compileall", "-q", str(packages / "dmsweb")], "compiling the release"
        )
        # The service cannot write compiled files later. Some packages have files for other versions of Python.
        subprocess.run([python, "-m", "compileall", "-qq", str(packages)], check=False)
        # The modes of the sources and the umask do not matter.
        places.run_system_command(
            ["chmod", "-R", "u=rwX,go=rX", str(fresh)], "opening the release to the service"
        )
        places.run_system_command([python, "-P", "-m", "dmsweb", "--version"], "starting the release")
        fresh.rename(folder)
    finally:
        shutil.rmtree(fresh, ignore_errors=True)


def _locate_shared_python() -> str:
    """Return a Python of this version that the service's user can run: one below /root or a home is closed to it.

    Which packages a lock file means depends on the whole version, including its patch number.
    """
    name = f"python{sys.version_info[0]}.{sys.version_info[1]}"
    for path in (os.path.realpath(sys.executable), f"/usr/bin/{name}", f"/usr/local/bin/{name}"):
        with suppress(OSError):
            probe = subprocess.run(
                [path, "-c", "import sys; print(sys.version)"],
                capture_output=True,
                text=True,
                check=False,
                cwd="/",
                **places.build_user_arguments(),
            )
            if probe.stdout.strip() == sys.version:
                return path
    raise Refusal(
        "no_python",
        f"the service's user cannot run {os.path.realpath(sys.executable)}, which runs this command",
        hint=f"install a Python for all users: {INSTALL_SHARED_PYTHON}; then, in a checkout, remove .venv and "
        f"repeat the command with sudo /usr/local/bin/{name} dms",
    )


def _iter_product_files() -> Iterator[tuple[str, Path]]:
    """Yield the files of the product by their places in site-packages."""
    if INSTALLED:
        yield from _iter_files_under(ROOT.parent, "dmsweb")
        return
    # The same table tells hatchling what goes into a wheel.
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
    table = {name: name for name in wheel["packages"]} | wheel["force-include"]
    for name, target in {**table, "staticfiles": STATIC}.items():
        yield from _iter_files_under(ROOT / name, target)


def _iter_files_under(source: Path, target: str) -> Iterator[tuple[str, Path]]:
    if source.is_file():
        yield target, source
        return
    for path in sorted(source.rglob("*")):
        inside = path.relative_to(source)
        if path.is_file() and "__pycache__" not in inside.parts and inside != BUILD.relative_to("dmsweb"):
            yield str(PurePath(target, inside)), path


def _iter_package_files() -> Iterator[tuple[str, Path]]:
    """Yield the files of the locked packages that are installed here. Scripts outside of site-packages stay behind."""
    for lock in LOCKS:
        for name in LOCKED.findall((ROOT / lock).read_text(encoding="utf-8")):
            try:
                distribution = metadata.distribution(name)
            except metadata.PackageNotFoundError:  # a package for another system, or for the optional network
                continue
            for file in distribution.files or ():
                path = Path(str(distribution.locate_file(file)))
                if ".." not in file.parts and path.is_file():
                    yield str(file), path


def _compute_build_hash(files: dict[str, Path]) -> str:
    """Return a hash that is the same for all checkouts of a commit.

    The manifest stands for the static files: it has the hash of each, and lacks those left from earlier commits.
    """
    digest = hashlib.sha256()
    for target, path in sorted(files.items()):
        if target == f"{STATIC}/staticfiles.json":
            # Django writes it in the order in which the file system lists the files.
            content = json.dumps(json.loads(path.read_bytes()), sort_keys=True).encode()
        elif target.startswith(f"{STATIC}/"):
            continue
        else:
            content = path.read_bytes()
        digest.update(f"{target}\0{len(content)}\0".encode())
        digest.update(content)
    return digest.hexdigest()[:DIGITS]
