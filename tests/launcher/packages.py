"""The programs that tests need: Debian's, which only root installs, and newer ones from conda-forge."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from dmsweb.launch.environment import say

# The packages for each program (searched on PATH and in the sbin folders) or file.
WANTED = {
    "dockerd": ("docker.io", "iptables"),
    "iptables": ("iptables",),
    "bwrap": ("bubblewrap",),
    "unshare": ("util-linux",),
    "redis-server": ("redis-server",),
    "chromium-headless-shell": ("chromium-headless-shell", "fonts-liberation"),
    "go": ("golang-go",),
    "docker-registry": ("docker-registry",),
    # The tests check the settings in deploy/ with these.
    "nginx": ("nginx",),
    "caddy": ("caddy",),
    "/usr/lib/postgresql/*/bin/initdb": ("postgresql",),
    # A test-bed with three hosts runs the files of deploy/hosts with these.
    "patroni": ("patroni", "python3-etcd"),
    "etcd": ("etcd-server",),
    "envsubst": ("gettext-base",),
    "/bin/busybox": ("busybox-static",),
    "ip": ("iproute2",),
    # The firewall and the routers of private networks are made of these.
    "nft": ("nftables",),
    "wg": ("wireguard-tools",),
    "wireguard-go": ("wireguard-go",),
    "dnsmasq": ("dnsmasq-base",),
    "conntrack": ("conntrack",),
    # Backups are restic's. The tests reach a repository over SFTP, too.
    "restic": ("restic",),
    "/usr/lib/openssh/sftp-server": ("openssh-sftp-server",),
    # The bench `network` measures with it.
    "iperf3": ("iperf3",),
    "qemu-system-x86_64": ("qemu-system-x86",),
    "qemu-img": ("qemu-utils",),
    "qemu-ga": ("qemu-guest-agent",),
    # The kernel of the guests that tests start.
    "/boot/vmlinuz-*": ("linux-image-cloud-amd64",),
    # Their boot loaders, firmware and SSH, and who logs in.
    "syslinux": ("syslinux",),
    "/usr/lib/grub/i386-pc/boot.img": ("grub-pc-bin",),
    "/usr/lib/grub/x86_64-efi/linux.mod": ("grub-efi-amd64-bin",),
    "/usr/share/OVMF/OVMF_CODE_4M.fd": ("ovmf",),
    "sfdisk": ("fdisk",),
    "lz4": ("lz4",),
    "xz": ("xz-utils",),
    "zstd": ("zstd",),
    "dropbear": ("dropbear-bin",),
    "ssh": ("openssh-client",),
    # They judge `ssh` and `volume sync`, and the bench `ssh` compares with them.
    "rsync": ("rsync",),
    "sshfs": ("sshfs",),
    "sshd": ("openssh-server",),
    # Some tests make a Debian of their own with it.
    "debootstrap": ("debootstrap",),
    # A test starts deploy/compose.yaml with it.
    "docker-compose": ("docker-compose",),
    # One package of the libp2p network is compiled.
    "gcc": ("gcc", "libc6-dev"),
    "/usr/include/*/gmp.h": ("libgmp-dev",),
}
# Debian 12 has no Compose and no Buildx of today. They judge the translation and the builds.
# MinIO is the S3 server for backups.
FROM_CONDA_FORGE = {
    "docker-compose": "docker-compose",
    "docker-buildx": "docker-buildx",
    "minio": "minio-server",
}
CONDA_FORGE = Path(sys.prefix, "conda-forge")
SERVICES = (
    "docker",
    "redis-server",
    "postgresql",
    "etcd",
    "patroni",
    "docker-registry",
    "nginx",
    "caddy",
    "nftables",
    "iperf3",
    "ssh",
    "rsync",
)
POLICY = Path("/usr/sbin/policy-rc.d")
CLUSTER = Path("/etc/postgresql-common/createcluster.conf")


def missing() -> list[str]:
    """Return the packages whose programs this machine lacks."""
    path = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])
    names: list[str] = []
    for wanted, packages in WANTED.items():
        found = any(Path("/").glob(wanted[1:])) if wanted.startswith("/") else shutil.which(wanted, path=path)
        if not found:
            names += [name for name in packages if name not in names]
    return names


def install() -> None:
    """Install missing packages. Tests that need others are skipped with the reason."""
    _install_from_debian()
    _install_from_conda_forge()


def _install_from_conda_forge() -> None:
    names = [
        package for name, package in FROM_CONDA_FORGE.items() if not (CONDA_FORGE / "bin" / name).exists()
    ]
    if not names:
        return
    if not shutil.which("micromamba"):
        say(f"without micromamba, the tests that need {', '.join(names)} of conda-forge are skipped")
        return
    say(f"installing {', '.join(names)} from conda-forge")
    verb = "install" if CONDA_FORGE.exists() else "create"
    _run(
        ["micromamba", verb, "-y", "-q", "-p", str(CONDA_FORGE), "-c", "conda-forge", *names],
        dict(os.environ),
    )


def _install_from_debian() -> None:
    names = missing()
    if not names:
        return
    if os.getuid() != 0 or not shutil.which("apt-get"):
        say(f"not installed on this machine: {', '.join(names)} (tests that need them are skipped)")
        return
    say(f"installing {', '.join(names)}")
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    with _services_stay_off():
        _run(["apt-get", "update", "-qq"], environment)
        command = ["apt-get", "install", "-y", "-qq", "--no-install-recommends"]
        if not _run([*command, *names], environment):
            for name in names:  # install the others even if one is not available
                _run([*command, name], environment)


@contextlib.contextmanager
def _services_stay_off() -> Iterator[None]:
    """Keep the installation from starting or enabling services, and from creating a PostgreSQL cluster."""
    made = []
    for path, text, mode in (
        (POLICY, "#!/bin/sh\nexit 101\n", 0o755),
        (CLUSTER, "create_main_cluster = false\n", 0o644),
    ):
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(mode)
            made.append(path)
    before = {name for name in SERVICES if _enabled(name)}
    try:
        yield
    finally:
        if POLICY in made:
            POLICY.unlink()
        for name in SERVICES:
            if name not in before and _enabled(name):
                subprocess.run(["systemctl", "disable", name], capture_output=True, check=False)


def _enabled(name: str) -> bool:
    if not shutil.which("systemctl"):
        return False
    done = subprocess.run(["systemctl", "is-enabled", name], capture_output=True, text=True, check=False)
    return done.stdout.strip() == "enabled"


def _run(command: list[str], environment: dict[str, str]) -> bool:
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        words = (done.stderr or done.stdout).strip().splitlines()[-2:]
        say(f"{' '.join(command[:2])} failed: {' '.join(words)}")
    return done.returncode == 0
