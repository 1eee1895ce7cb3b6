"""The smallest guest for tests: a kernel of Debian, and busybox with a page, a shell and a power button.

Who has a key of the guest's seed can log in as root through SSH.
"""

import gzip
import lzma
import shutil
import subprocess
from pathlib import Path

from tests.support.require import has, require
from workers.images.base_files import list_shared_libraries

# Each module after those that it needs.
MODULES = (
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "failover",
    "net_failover",
    "virtio_net",
    "virtio_blk",
    "virtio_console",
    "virtio_balloon",
    "evdev",
    "button",
)
INIT = """#!/bin/sh
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev
for module in $(cat /modules/order); do insmod /modules/$module.ko; done
ip link set lo up; ip link set eth0 up; ip address add 10.0.2.15/24 dev eth0; ip route add default via 10.0.2.2
echo nameserver 10.0.2.3 > /etc/resolv.conf
[ -b /dev/vda ] && echo "disk: $(head -c 12 /dev/vda | tr -cd ' -~')"
[ -b /dev/vda ] && printf changed | dd of=/dev/vda conv=notrunc 2>/dev/null
for disk in /dev/vd?; do echo "$disk has $(blockdev --getsize64 $disk) bytes"; done
[ -b /dev/vdb ] && key=$(grep -a -m 1 -o 'ssh-ed25519 [^"]*' $disk) && echo "seed: $key"  # the last disk
if [ -n "$key" ] && [ -x /bin/dropbear ]; then
  mkdir -p -m 755 /dev/pts /root/.ssh /etc/dropbear; mount -t devpts none /dev/pts
  echo root:x:0:0:root:/root:/bin/sh > /etc/passwd; echo /bin/sh > /etc/shells
  echo "$key" > /root/.ssh/authorized_keys; chmod 700 /root /root/.ssh
  dropbear -R -s
fi
mkdir -p /www; echo "hello from the guest" > /www/index.html
httpd -p 80 -h /www
# Without a name from udev, the agent's port is known by its number.
[ -x /bin/qemu-ga ] && qemu-ga -d -p /dev/vport*p1 -t /tmp -f /tmp/qemu-ga.pid
# A press of the power button is lost unless its device is open already.
for event in /dev/input/event*; do
  [ -c $event ] && exec 3<$event && { (head -c 1 <&3 > /dev/null; echo "powering off"; sync; poweroff -f) & }
done
echo "guest is up"
while :; do setsid cttyhack sh; done
"""


def find_kernel() -> Path:
    """Return the newest kernel for guests on this machine."""
    return Path(require("guest_kernel"))


def write_guest_files(folder: Path) -> Path:
    """Write `vmlinuz`, `initrd` and a disk into `folder`, and return it."""
    busybox, kernel = require("busybox"), find_kernel()
    root = folder / "root"
    for name in ("bin", "etc", "proc", "sys", "dev", "modules", "tmp"):
        (root / name).mkdir(parents=True)
    shutil.copy(busybox, root / "bin/busybox")
    programs = [Path(require("guest_agent"))]
    if has("dropbear"):
        programs.append(Path(require("dropbear")))
    for program in programs:
        shutil.copy(program, root / "bin" / program.name)
    for library in list_shared_libraries([Path(busybox), *programs]):
        target = root / str(library).lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, target)
    for name in subprocess.run(
        [busybox, "--list"], capture_output=True, text=True, check=True
    ).stdout.split():
        if name != "busybox":
            (root / "bin" / name).symlink_to("busybox")
    found = {
        file.name.partition(".")[0]: file
        for file in Path("/lib/modules", kernel.name.removeprefix("vmlinuz-")).rglob("*.ko*")
    }
    there = [name for name in MODULES if name in found]  # the others are parts of the kernel
    for name in there:
        content = found[name].read_bytes()
        unpacked = lzma.decompress(content) if found[name].suffix == ".xz" else content
        (root / "modules" / f"{name}.ko").write_bytes(unpacked)
    (root / "modules/order").write_text("\n".join(there))
    (root / "init").write_text(INIT)
    (root / "init").chmod(0o755)
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    packed = subprocess.run(
        [busybox, "cpio", "-o", "-H", "newc"], cwd=root, input=names.encode(), capture_output=True, check=True
    )
    (folder / "initrd").write_bytes(gzip.compress(packed.stdout, 1))
    shutil.copy(kernel, folder / "vmlinuz")
    (folder / "vmlinuz").chmod(0o644)
    with (folder / "disk.raw").open("wb") as disk:
        disk.write(b"a small disk")
        disk.truncate(4 << 20)
    shutil.rmtree(root)
    folder.chmod(0o755)  # QEMU is nobody
    return folder


def create_ssh_key(folder: Path) -> str:
    """Make a key for `run_in_guest`, and return its public half."""
    for name in ("ssh", "dropbear"):
        require(name)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(folder / "key")], check=True)
    return (folder / "key.pub").read_text().strip()


def run_in_guest(folder: Path, address: str, port: int, command: str) -> str:
    """Run a command in a guest through SSH, and return what it prints."""
    options = {"StrictHostKeyChecking": "no", "UserKnownHostsFile": str(folder / "known"), "BatchMode": "yes"}
    words = ["ssh", "-i", str(folder / "key"), "-p", str(port)]
    words += [word for name, value in options.items() for word in ("-o", f"{name}={value}")]
    words += [f"root@{address}", command]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout
