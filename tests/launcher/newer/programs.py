"""Unpacks Docker of Debian unstable and Podman of conda-forge into the virtual environment, once.

Nothing is installed on the machine: apt only downloads, with lists of its own, from the mirror that the machine uses.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from capabilities.rules.refusal import Refusal

FOLDER = Path(sys.prefix, "engines")
DEBIAN = FOLDER / "debian"
# Podman, conmon and runc. Debian unstable's runc needs a newer C library than Debian 12 has.
CONDA_FORGE = FOLDER / "conda-forge"
COMPLETE = FOLDER / "complete"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
# The C library is for netavark.
PACKAGES = {
    "sid": ("docker.io", "docker-cli", "containerd", "tini-static"),
    "trixie": ("netavark", "aardvark-dns", "catatonit", "libc6"),
}


def install() -> None:
    """Fetch the programs unless they are there. Several processes may call it at once. Raises Refusal."""
    if COMPLETE.exists():
        return
    if lacking := [name for name in ("apt-get", "dpkg-deb", "micromamba") if not shutil.which(name)]:
        raise _failed(f"{' and '.join(lacking)} must be installed first")
    FOLDER.mkdir(exist_ok=True)
    with (FOLDER / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if COMPLETE.exists():
            return
        print(f"unpacking Docker and Podman into {FOLDER}", file=sys.stderr, flush=True)  # noqa: T201
        for half_made in (DEBIAN, CONDA_FORGE):
            shutil.rmtree(half_made, ignore_errors=True)
        with tempfile.TemporaryDirectory(prefix="dms-apt-") as folder:
            _unpack_from_debian(Path(folder))
        _run("micromamba", "create", "-y", "-q", "-p", str(CONDA_FORGE), "-c", "conda-forge", "podman=5")
        (DEBIAN / "usr/bin/runc").symlink_to("../../../conda-forge/bin/runc")
        COMPLETE.touch()


def _unpack_from_debian(folder: Path) -> None:
    mirror = _mirror()
    for name in ("lists/partial", "cache/archives/partial"):
        (folder / name).mkdir(parents=True)
    (folder / "status").touch()
    (folder / "sources.list").write_text(
        "".join(f"deb [signed-by={KEYRING}] {mirror} {suite} main\n" for suite in PACKAGES)
    )
    apt = (
        "apt-get",
        "-qq",
        f"-oDir::Etc::SourceList={folder}/sources.list",
        "-oDir::Etc::SourceParts=none",
        f"-oDir::State::Lists={folder}/lists",
        f"-oDir::State::status={folder}/status",
        f"-oDir::Cache={folder}/cache",
    )
    _run(*apt, "update", "--error-on=any")
    wanted = [f"{name}/{suite}" for suite, names in PACKAGES.items() for name in names]
    _run(*apt, "download", *wanted, folder=folder)
    for package in folder.glob("*.deb"):
        _run("dpkg-deb", "-x", str(package), str(DEBIAN))


def _mirror() -> str:
    """Return the address from which this machine gets Debian's main archive."""
    fields = "$(REPO_URI) $(RELEASE) $(COMPONENT)"
    lines = _run("apt-get", "indextargets", "--no-release-info", "--format", fields).splitlines()
    codename = _run("sh", "-c", '. /etc/os-release && echo "$VERSION_CODENAME"').strip()
    for address, *rest in map(str.split, lines):
        if rest == [codename, "main"]:
            return address
    raise _failed(f"apt has no source for Debian {codename} main")


def _run(*command: str, folder: Path | None = None) -> str:
    environment = {**os.environ, "LC_ALL": "C"}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        words = " ".join((done.stderr or done.stdout).strip().splitlines()[-2:])
        raise _failed(f"{command[0]} failed: {words}")
    return done.stdout


def _failed(why: str) -> Refusal:
    return Refusal(
        "cannot_start",
        f"the newer container engines cannot be fetched: {why}",
        hint="run it on Debian, with micromamba and with access to Debian's mirror and conda-forge",
    )
