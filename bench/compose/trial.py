"""Deploy a compose file as a person does, and ask every port that it names."""

import json
import os
import re
import shutil
import socket
import subprocess
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.compose.names import files, published

ROOT = Path(__file__).resolve().parents[2]
WAIT_S = 120
_DIGEST = re.compile(r"@sha256:[0-9a-f]{64}")


@dataclass
class Outcome:
    """What became of one file."""

    file: str
    status: str = ""
    reason: str = ""
    differs: list[str] = field(default_factory=list)
    ports: dict[str, bool] = field(default_factory=dict)
    seconds: float = 0

    @property
    def up(self) -> bool:
        """Say whether it runs and answers on all its ports."""
        return self.status == "Running" and all(self.ports.values())

    def document(self) -> dict[str, Any]:
        """Return the JSON of this outcome."""
        return {
            "file": self.file,
            "up": self.up,
            "status": self.status,
            "reason": self.reason,
            "ports": self.ports,
            "seconds": round(self.seconds, 1),
            "differs": self.differs,
        }


@contextmanager
def completed(folder: Path, scratch: Path) -> Iterator[list[Path]]:
    """Give a copy of the files with what beside.toml adds, and without digests, which only a registry can resolve."""
    copy = scratch / folder.name
    shutil.copytree(folder, copy, dirs_exist_ok=True)
    beside = tomllib.loads((Path(__file__).parent / "beside.toml").read_text())
    compose_files = files(copy)
    for file in compose_files:
        text, known = _DIGEST.sub("", file.read_text()), beside.get(file.parent.name, {})
        for old, new in known.get("instead", {}).items():
            text = text.replace(old, new)
        file.write_text(text)
        for name, content in known.get("files", {}).items():
            place = file.parent / name
            if not place.exists():
                place.parent.mkdir(parents=True, exist_ok=True)
                place.write_text(content)
    yield compose_files
    shutil.rmtree(copy)


def dms(*words: str, folder: Path = ROOT) -> subprocess.CompletedProcess[str]:
    """Run `./dms` on the site of DMS_HOME."""
    return subprocess.run(
        [str(ROOT / "dms"), *words],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
        timeout=WAIT_S + 120,
    )


def tried(file: Path, *words: str, keep: bool = False) -> Outcome:
    """Deploy one file, ask its ports, and shut it down."""
    outcome, started = Outcome(file.parent.name), time.monotonic()
    done = dms(
        "deploy", "-f", str(file), "--wait", "--timeout", str(WAIT_S), "--json", *words, folder=file.parent
    )
    outcome.seconds = time.monotonic() - started
    outcome.differs = [line.partition(": ")[2] for line in done.stderr.splitlines() if ": differs: " in line]
    try:
        answer = json.loads(done.stdout)
    except ValueError:
        answer = {}
    outcome.status = answer.get("status") or "refused"
    outcome.reason = (
        answer.get("reason") or answer.get("detail") or done.stderr[-600:] * bool(done.returncode)
    )
    if answer.get("reasons"):
        outcome.reason += " " + json.dumps(answer["reasons"])[:1500]
    if "id" in answer:
        shown = json.loads(dms("show", answer["id"], "--json").stdout)
        if done.returncode:
            states = [
                f"{allocation['name']}: {allocation['status']} {allocation.get('reason', '')}"
                for allocation in shown["allocations"]
            ]
            outcome.status, outcome.reason = f"{outcome.status}, not up", "; ".join([outcome.reason, *states])
        outcome.ports = {text: answers(*place) for text, place in published(file).items()}
        if not keep:
            dms("stop", answer["id"], "--wait")
            dms("delete", answer["id"])  # its containers would stay, and count as disk
    return outcome


def answers(address: str, port: int, protocol: str) -> bool:
    """Say whether a port sends something back: the answer to a request, or the echo of a datagram."""
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    for _ in range(10):
        try:
            with socket.socket(socket.AF_INET, kind) as link:
                link.settimeout(3)
                link.connect((address or "127.0.0.1", port))
                link.sendall(b"GET / HTTP/1.0\r\n\r\n" if port != 5432 else b"\0\0\0\x08\x04\xd2\x16\x2f")
                if link.recv(1):
                    return True
        except OSError:
            pass
        time.sleep(1)
    return False


def environment(scratch: Path) -> None:
    """Point the variables for folders of the host to a scratch folder, and allow what many files need."""
    os.environ.setdefault("DOCKER_VOLUME_STORAGE", str(scratch / "host"))
    for words in (
        ("host_paths",),
        ("host_namespaces",),
        ("kernel_capabilities",),
        ("docker_socket",),
        ("security_options",),
        ("devices",),
    ):
        dms("allow", *words)
    dms("preferences", "--set", "ports_own_site=80-65535")
