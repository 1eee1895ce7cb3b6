"""Further machines: systemd in namespaces of its own, on a copy of this machine's files that keeps no change.

They have the packages of this machine, their own PostgreSQL and Docker Engine, and a common network without a way out.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.services import wait_for

NETWORK = "10.99.37"
CGROUPS = Path("/sys/fs/cgroup")
HIDDEN = ("/var/lib/docker", "/var/lib/containerd", "/var/lib/dms", "/opt/dms", "/run")
DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
BOOT = """
set -e
folder=$1 name=$2
mount --make-rprivate /
mount -t tmpfs -o size=6g none "$folder"
mkdir "$folder/upper" "$folder/work" "$folder/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$folder/upper,workdir=$folder/work" "$folder/root"
cd "$folder/root"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t tmpfs -o mode=755 none dev
for device in {devices}; do touch "dev/$device"; mount --bind "/dev/$device" "dev/$device"; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr
for hidden in {hidden}; do mkdir -p ".$hidden"; mount -t tmpfs -o mode=755 none ".$hidden"; done
chmod 1777 dev/shm
# A Python below /root can then be run by everybody.
chmod 711 root
mount -t tmpfs -o mode=755 none sys/fs/cgroup
for group in {groups}; do
  mkdir "sys/fs/cgroup/$group"
  case $group in
    unified) mount -t cgroup2 cgroup2 sys/fs/cgroup/unified;;
    systemd) mount -t cgroup -o none,name=systemd cgroup sys/fs/cgroup/systemd;;
    *) mount -t cgroup -o "$group" cgroup "sys/fs/cgroup/$group";;
  esac
done
: > etc/machine-id
# udev would give the network devices of all machines the same address, because they are copies of one machine.
ln -sf /dev/null etc/systemd/network/99-default.link
# systemd would empty /tmp, where the checkout may be.
mkdir -p etc/tmpfiles.d
: > etc/tmpfiles.d/tmp.conf
hostname "$name"
echo "$name" > etc/hostname
mkdir -p mnt/old
pivot_root . mnt/old
umount -l /mnt/old
exec env -i container=test PATH={path} /lib/systemd/systemd --log-target=null --unit=multi-user.target
"""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SITE_LOGS = "/var/lib/dms/log"
FAILED_REQUEST = re.compile(r"the cause under request (\w+)")


@dataclass
class Machine:
    """A running machine. `pid`: its systemd, as this machine sees it."""

    name: str
    address: str
    pid: int

    def run(
        self, *command: str, check: bool = True, timeout_s: float = 600, stdin: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run a command there as root; AssertionError with its output when it fails."""
        inside = ["nsenter", "-t", str(self.pid), "-m", "-u", "-i", "-n", "-p", "-C", "env", "-i"]
        done = subprocess.run(
            [*inside, f"PATH={PATH}", "HOME=/root", "LANG=C.UTF-8", *command],
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_s,
            input=stdin,
            cwd="/",
        )
        if check:
            assert not done.returncode, (
                f"{self.name}: {' '.join(command)}\n{done.stdout}\n{done.stderr}{self._read_cause(done.stderr)}"
            )
        return done

    def _read_cause(self, message: str) -> str:
        """Return the site's log lines about an internal error, because the log ends with the machine."""
        request = FAILED_REQUEST.search(message)
        return self.run("grep", "-rhF", request[1], SITE_LOGS, check=False).stdout if request else ""

    def drop_databases(self) -> None:
        """Leave the machine with PostgreSQL's programs, but without a cluster."""
        self.run(
            "sh",
            "-c",
            "pg_lsclusters --no-header | while read -r a b _; do pg_dropcluster --stop $a $b; done",
        )


@contextmanager
def boot_machines(names: Sequence[str]) -> Iterator[list[Machine]]:
    """Boot machines with a common network, and end them afterwards with everything that runs there."""
    folder = Path(tempfile.mkdtemp(prefix="dms-machines-"))
    started: list[tuple[subprocess.Popen[bytes], Machine]] = []
    # A namespace of its own, because the Docker Engine of this machine lets its bridges forward nothing.
    # Its name is that of the folder, so that several networks can exist at a time.
    bridge = folder.name
    _ip("netns", "add", bridge)
    _ip("-n", bridge, "link", "add", "bridge", "type", "bridge")
    _ip("-n", bridge, "link", "set", "bridge", "up")
    try:
        for number, name in enumerate(names, 1):
            started.append(_boot(folder / name, name, f"{NETWORK}.{number}", bridge))
        found = [machine for _, machine in started]
        for machine in found:
            wait_for(
                lambda machine=machine: _booted(machine), timeout_s=60, what=f"the boot of {machine.name}"
            )
        yield found
    finally:
        for process, machine in started:
            # The first process of a namespace takes all others with it.
            subprocess.run(["kill", "-9", str(machine.pid)], check=False)
            process.wait()
            for group in CGROUPS.glob(f"*/dms-machine-{machine.name}"):
                _remove_group(group)
        _ip("netns", "del", bridge)
        shutil.rmtree(folder)


def _boot(folder: Path, name: str, address: str, bridge: str) -> tuple[subprocess.Popen[bytes], Machine]:
    folder.mkdir()
    groups = [
        path.name for path in CGROUPS.iterdir() if not path.is_symlink() and (path / "cgroup.procs").exists()
    ]
    script = BOOT.format(
        devices=" ".join(DEVICES), hidden=" ".join(HIDDEN), groups=" ".join(groups), path=PATH
    )

    def enter() -> None:
        # The machine's own control groups begin where its first process is.
        for group in groups:
            own = CGROUPS / group / f"dms-machine-{name}"
            own.mkdir(exist_ok=True)
            if group == "cpuset":
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (own / file).write_text((CGROUPS / group / file).read_text())
            (own / "cgroup.procs").write_text(str(os.getpid()))

    process = subprocess.Popen(
        ["unshare", "--pid", "--fork", "--mount", "--uts", "--ipc", "--net", "--cgroup"]
        + ["sh", "-c", script, "boot", str(folder), name],
        preexec_fn=enter,
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    )
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    wait_for(lambda: children.read_text().strip(), timeout_s=20, what=f"the first process of {name}")
    machine = Machine(name, address, int(children.read_text()))
    _ip("-n", bridge, "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", str(machine.pid))
    _ip("-n", bridge, "link", "set", name, "master", "bridge", "up")
    for arguments in (
        ("addr", "add", f"{address}/24", "dev", "eth0"),
        ("link", "set", "eth0", "up"),
        ("link", "set", "lo", "up"),
    ):
        subprocess.run(["nsenter", "-t", str(machine.pid), "-n", "ip", *arguments], check=True)
    return process, machine


def _booted(machine: Machine) -> bool:
    state = machine.run("systemctl", "is-system-running", check=False).stdout.strip()
    return state in ("running", "degraded")


def _remove_group(group: Path) -> None:
    for path in sorted((path for path in group.rglob("*") if path.is_dir()), reverse=True):
        path.rmdir()
    group.rmdir()


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)
