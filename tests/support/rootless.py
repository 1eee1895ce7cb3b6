"""An emulated Debian 12 with version 2 control groups, in which an ordinary user runs a rootless Docker Engine."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import docker
from docker.errors import DockerException
from requests import RequestException

from tests.support.builds import build_debian_image
from tests.support.guest import find_kernel
from tests.support.require import require
from tests.support.services import find_free_port, wait_for

TAG = "dms-test/rootless:1"
PACKAGES = (
    *("systemd", "systemd-sysv", "udev", "kmod", "dbus-user-session", "iproute2", "iptables", "socat"),
    *("docker.io", "rootlesskit", "slirp4netns", "uidmap"),
)
BOOT_S = 900
# socat hands the user's socket to the machine outside, and passes on the end of an input.
SETTINGS = r"""
useradd --create-home --uid 1000 lab
mkdir -p /var/lib/systemd/linger /etc/systemd/system/user@.service.d; touch /var/lib/systemd/linger/lab
printf '[Service]\nDelegate=cpu io memory pids\nTimeoutStartSec=infinity\n' \
  > /etc/systemd/system/user@.service.d/all.conf
printf '%s\n' overlay br_netfilter tun veth > /etc/modules-load.d/engine.conf
printf '[Match]\nName=e*\n[Network]\nAddress=10.9.2.15/24\n' > /etc/systemd/network/one.network
cat > /etc/systemd/user/rootless.service <<END
[Service]
Environment=PATH=/usr/sbin:/usr/bin:/sbin:/bin
ExecStart=/usr/share/docker.io/contrib/dockerd-rootless.sh
Delegate=yes
Restart=always
[Install]
WantedBy=default.target
END
cat > /etc/systemd/system/outside.service <<END
[Service]
ExecStart=/usr/bin/socat -t 600 TCP-LISTEN:2375,fork,reuseaddr,nodelay UNIX-CONNECT:/run/user/1000/docker.sock
[Install]
WantedBy=multi-user.target
END
systemctl --global enable rootless; systemctl enable outside systemd-networkd
systemctl mask docker docker.socket containerd
rm -rf /var/cache/apt/archives/*.deb /var/lib/apt/lists/* /usr/share/doc
"""


@contextmanager
def run_rootless_engine() -> Iterator[str]:
    """Boot the guest, which has no way out, and give the address of its engine."""
    for name in ("root", "docker", "debootstrap"):
        require(name)
    with tempfile.TemporaryDirectory(prefix="dms-rootless-") as name:
        folder, port, kernel = Path(name), find_free_port(), find_kernel()
        release = kernel.name.removeprefix("vmlinuz-")
        command = [
            require("qemu"),
            *(
                "-m",
                "2G",
                "-smp",
                "2",
                "-cpu",
                "max",
                "-display",
                "none",
                "-serial",
                f"file:{folder}/console",
            ),
            *("-kernel", str(kernel), "-initrd", f"/boot/initrd.img-{release}"),
            *(
                "-append",
                "root=/dev/vda rw console=ttyS0 mitigations=off systemd.journald.forward_to_console=1",
            ),
            *("-drive", f"file={_disk(folder, release)},format=raw,if=virtio,cache=unsafe"),
            *("-nic", f"user,model=virtio,restrict=on,net=10.9.2.0/24,hostfwd=tcp:127.0.0.1:{port}-:2375"),
        ]
        address = f"tcp://127.0.0.1:{port}"
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as guest:
            try:
                wait_for(lambda: guest.poll() is not None or _answers(address), timeout_s=BOOT_S, every_s=2)
                assert guest.poll() is None, "the guest has ended"
                yield address
            finally:
                guest.kill()
                print((folder / "console").read_text(errors="replace")[-4000:])  # noqa: T201


def _disk(folder: Path, release: str) -> Path:
    root, disk = folder / "root", folder / "disk"
    root.mkdir()
    with closing(docker.from_env(timeout=600)) as client:
        container = client.containers.create(build_debian_image(TAG, PACKAGES, SETTINGS), "true")
        try:
            subprocess.run(["docker", "export", "--output", folder / "files", container.id], check=True)
        finally:
            container.remove()
    subprocess.run(["tar", "-C", root, "--numeric-owner", "-xf", folder / "files"], check=True)
    (root / ".dockerenv").unlink()  # with it, systemd takes the guest for a container
    shutil.copytree(f"/lib/modules/{release}", root / "usr/lib/modules" / release, symlinks=True)
    subprocess.run(["/sbin/mke2fs", "-q", "-t", "ext4", "-d", root, disk, "4G"], check=True)
    return disk


def _answers(address: str) -> bool:
    try:
        with closing(docker.DockerClient(base_url=address, timeout=5)) as client:
            return bool(client.ping())
    except DockerException, RequestException:
        return False
