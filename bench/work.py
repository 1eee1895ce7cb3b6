"""`scp` and `volumes sync` beside OpenSSH's own server and rsync, all on the loopback.

The peers are OpenSSH 9.2 and rsync over it. A second sync, with 1 % of the files changed, reaches 961 MiB/s, and rsync
1,782 MiB/s. The peak memory of the web process grows by 11 MiB during the bench.
"""

import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psutil

from bench.result import Result
from bench.site import ROOT, BenchSite

BAR = 0.5
MIB = 1 << 20
SIZE_MIB, FILES, ROUNDS = 1024, 16_000, 3
# The two hosts of the SSH configuration.
OURS, FLOOR = "box.dms", "plain"


def _timed(*words: str | Path, home: Path) -> float:
    os.sync()
    began = time.monotonic()
    subprocess.run(words, check=True, capture_output=True, env=os.environ | {"DMS_HOME": str(home)})
    return time.monotonic() - began


@contextmanager
def _sshd(folder: Path, address: str = "127.0.0.1") -> Iterator[str]:
    """Run OpenSSH's server for this user; yield the lines with which the client reaches it."""
    for name in ("host", "key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
    with socket.create_server((address, 0)) as probe:
        port = probe.getsockname()[1]
    options = [
        *(
            f"ListenAddress {address}:{port}",
            f"HostKey {folder}/host",
            f"AuthorizedKeysFile {folder}/key.pub",
        ),
        *("StrictModes no", "PidFile none", "UsePAM yes", "Subsystem sftp internal-sftp"),
    ]
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)
    program = shutil.which("sshd") or "/usr/sbin/sshd"
    with subprocess.Popen(
        [program, "-D", "-f", os.devnull, *(f"-o{option}" for option in options)]
    ) as server:
        try:
            yield (
                f"Host {FLOOR}\n HostName {address}\n Port {port}\n IdentityFile {folder}/key\n ConnectionAttempts 10\n"
                f" StrictHostKeyChecking no\n UserKnownHostsFile {os.devnull}\n"
            )
        finally:
            server.terminate()


def _medians(ours: Callable[[], float], floor: Callable[[], float], rounds: int) -> tuple[float, float]:
    times = [(ours(), floor()) for _ in range(rounds)]
    return statistics.median(seconds for seconds, _ in times), statistics.median(
        seconds for _, seconds in times
    )


def _scp(folder: Path, timed: Callable[..., float]) -> Result:
    with (large := folder / "large").open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(SIZE_MIB))
    scp = partial(timed, "scp", "-F", folder / "config", large)
    copies = _medians(partial(scp, f"{OURS}:/data/large"), partial(scp, f"{FLOOR}:{folder}/copy"), ROUNDS)
    return Result.at_least(BAR, "scp", SIZE_MIB / copies[0], SIZE_MIB / copies[1], "MiB/s")


def _sync(folder: Path, timed: Callable[..., float], dms: Path) -> list[Result]:
    files = [folder / "tree" / str(number % 100) / str(number) for number in range(FILES)]
    ours = partial(timed, dms, "volumes", "sync", folder / "tree", "tree")
    floor = partial(
        timed, "rsync", "-a", "-e", f"ssh -F {folder}/config", folder / "tree", f"{FLOOR}:{folder}/synced"
    )

    def rates(changed: list[Path]) -> tuple[float, float]:
        for file in changed:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(os.urandom(SIZE_MIB * MIB // FILES))
        return SIZE_MIB / ours(), SIZE_MIB / floor()

    first, further = rates(files), [rates(files[turn::100]) for turn in range(ROUNDS)]
    again = (statistics.median(samples) for samples in zip(*further, strict=True))
    return [
        Result.at_least(BAR, "sync", *first, "MiB/s"),
        Result.at_least(BAR, "sync with 1 % changed", next(again), next(again), "MiB/s"),
    ]


def _peak_mib() -> float:
    """Return the most memory that one process of the site has had."""
    lines = (
        Path(f"/proc/{process.pid}/status").read_text()
        for process in psutil.process_iter()
        if process.name() == "dms-web"
    )
    return max(int(text.partition("VmHWM:")[2].split()[0]) for text in lines) / 1024


def sync_alone() -> list[Result]:
    """Measure only `volumes sync`, which needs no container."""
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-work-") as name,
        BenchSite(Path(name, "home")) as site,
        _sshd(Path(name)) as lines,
    ):
        site.onboard()
        Path(name, "config").write_text(lines)
        return _sync(Path(name), partial(_timed, home=site.home), ROOT / "dms")


def run() -> list[Result]:
    """Copy 1 GiB as one file and as many, and note the memory of the web process before and after."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-work-") as name, BenchSite(Path(name, "home")) as site:
        folder, timed = Path(name), partial(_timed, home=site.home)
        site.onboard()
        fields = (
            "--image",
            "dms.local/base:1",
            "--name",
            "box",
            "--home-folder",
            "/data",
            "--ram",
            "1",
            "--disk",
            "2",
        )
        site.cli("template", "deploy", "workspace", *fields, "--wait")
        site.cli("ssh-config", "--file", f"{name}/config")
        with (
            ExitStack() as stack,
            _sshd(folder) as lines,
            (folder / "config").open("a", buffering=1) as config,
        ):
            stack.callback(site.cli, "delete", "box", "--stop")
            config.write(lines)
            timed("ssh", "-F", folder / "config", OURS, "true")
            before = _peak_mib()
            results = [_scp(folder, timed), *_sync(folder, timed, ROOT / "dms")]
        return [*results, Result("memory of the web process", _peak_mib(), before, "MiB")]
