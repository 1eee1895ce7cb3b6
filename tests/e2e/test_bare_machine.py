"""The package on a bare Debian with Python, pipx and git: no checkout, no npm, no compiler, offline once installed."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.compose.base import install_packages
from tests.support.builds import copy_debian_root_with_python
from tests.support.require import ROOT, require

pytestmark = pytest.mark.timeout(1800)

PACKAGES = ("ca-certificates", "git", "pipx", "python3", "python3-venv")
CERTIFICATES = "etc/ssl/certs/ca-certificates.crt"
SOCKET = Path("/var/run/docker.sock")
# What a shell of this machine may have that means nothing there.
OWN = ("DMS_", "PYTHON", "PIP_FIND_LINKS", "PIP_CONSTRAINT", "XDG_", "VIRTUAL_ENV", "PYTEST", "HOME", "PATH")
ENTER = """
set -e
root=$1; shift
mount --make-rprivate /
for folder in dev sys; do mount --rbind "/$folder" "$root/$folder"; done
mount -t proc proc "$root/proc"
touch "$root/run/docker.sock"
mount --bind /var/run/docker.sock "$root/run/docker.sock"
ip link set lo up
exec chroot "$root" "$@"
"""


class Bare:
    """The files of the machine. Its Docker Engine is that of this machine."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def run(self, user: str, home: str, *command: str, online: bool = False) -> str:
        """Run a command as `user` in an empty folder and return its output; all that it started ends with it."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith(OWN)}
        # Where pipx puts its files, a C locale must be able to name.
        places = {"PIPX_HOME": f"/srv/{user}/pipx", "PIPX_BIN_DIR": f"/srv/{user}/bin"}
        path = f"{places['PIPX_BIN_DIR']}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        own = {**places, "HOME": home, "PATH": path, "LC_ALL": "C", "USER": user, "LOGNAME": user}
        inside = ["unshare", "--mount", "--pid", "--fork", "--kill-child", *([] if online else ["--net"])]
        done = subprocess.run(
            [*inside, "sh", "-c", ENTER, "enter", str(self.root), "runuser", "-u", user, "--"]
            + ["sh", "-c", 'mkdir -p "$HOME/empty" && cd "$HOME/empty" && exec "$@"', "sh", *command],
            env={**kept, **own},
            capture_output=True,
            text=True,
            timeout=900,
        )
        assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout[-2000:]}\n{done.stderr[-3000:]}"
        return done.stdout


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    """A new Debian 12 with an ordinary user who may use Docker."""
    for name in ("root", "docker", "debootstrap", "ip"):
        require(name)
    folder = Path(tempfile.mkdtemp(prefix="dms-bare-"))
    root = folder / "root"
    folder.chmod(0o755)
    try:
        copy_debian_root_with_python(root)
        install_packages(root, PACKAGES)
        for name in ("etc/resolv.conf", "etc/hosts", CERTIFICATES):
            (root / name).write_bytes(Path("/", name).read_bytes())
        for setting in (
            ["groupadd", "--non-unique", "--gid", str(SOCKET.stat().st_gid), "docker"],
            ["useradd", "--create-home", "--home-dir", "/home/Zoë B", "--groups", "docker", "zoe"],
            ["install", "--directory", "--owner", "zoe", "/srv/zoe"],
        ):
            subprocess.run(["chroot", str(root), *setting], check=True)
        yield Bare(root)
    finally:
        shutil.rmtree(folder)


def test_an_ordinary_user_installs_from_git(bare: Bare) -> None:
    repository = bare.root / "srv" / "dmsweb.git"
    subprocess.run(
        ["git", "clone", "--quiet", "--bare", "--no-local", str(ROOT), str(repository)], check=True
    )
    subprocess.run(["chroot", str(bare.root), "chown", "--recursive", "zoe", "/srv/dmsweb.git"], check=True)
    # Debian's own pipx refuses such an address.
    install = ("pipx", "run", "pipx", "install", "--python", "python3.15", "git+file:///srv/dmsweb.git")
    bare.run("zoe", "/home/Zoë B", *install, online=True)
    answer = json.loads(bare.run("zoe", "/home/Zoë B", "dms", "demo", "--once", "--json"))
    assert (answer["status"], answer["log"]) == ("Completed", "hello from hello\n")
