"""An ignore file leaves out what Docker leaves out. The judge is the context that the real `docker build` sends."""

import io
import os
import random
import shutil
import stat
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import product
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.client.selection.complete import select_build_context
from dmsweb.client.uploads.scan import TreeWalker
from tests.support.examples import is_soak

ROUNDS = 300 if is_soak() else 30
FOLDERS = ["/".join(steps) for depth in (1, 2, 3) for steps in product(("a", "ab", "tls"), repeat=depth)]
NAMES = ("b", "a.key", ".key", "é (1)", "#x", "x*")
STEPS = (
    "a",
    "ab",
    "tls",
    "b",
    "*",
    "**",
    "**",
    "a*",
    "*.key",
    "**.key",
    "a**",
    "**b",
    "a**b",
    "**a*",
    "?",
    "??",
)
RARE = ("[a-b]", "[^a]*", "[!a]b", "é (?)", "#x", r"x\*", ".", "..", "", "***", ".key")


class Engine(BaseHTTPRequestHandler):
    """Takes the place of the engine, and notes the files of the last context."""

    sent: list[str] | None = None

    def do_HEAD(self) -> None:
        self.send_response(200)
        self.send_header("API-Version", "1.41")
        self.end_headers()

    def do_POST(self) -> None:
        body = b""
        while size := int(self.rfile.readline() or b"0", 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        if body:
            with tarfile.open(fileobj=io.BytesIO(body)) as tar:
                Engine.sent = sorted(entry.name for entry in tar if entry.isreg())
        self.do_HEAD()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def engine() -> Iterator[str]:
    if not shutil.which("docker"):
        pytest.skip("there is no docker command")
    with HTTPServer(("127.0.0.1", 0), Engine) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"tcp://127.0.0.1:{server.server_port}"
        server.shutdown()


def pattern(chance: random.Random) -> str:
    steps = [
        chance.choice(STEPS if chance.random() < 0.85 else RARE) for _ in range(chance.choice((1, 1, 2, 3)))
    ]
    return (
        chance.choice(("", "", "", "/", " ", "!", "!", "! /"))
        + "/".join(steps)
        + chance.choice(("", "", "/", " \r"))
    )


def test_ignore_file_excludes_the_same_files_as_docker(engine: str, tmp_path: Path) -> None:
    for folder, name in product(["", *FOLDERS], NAMES):
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / name).touch()
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    environment = {"PATH": os.environ["PATH"], "DOCKER_HOST": engine, "DOCKER_BUILDKIT": "0"}
    # BuildKit looks into every folder for exceptions. The classic builder does only if one of them names the folder.
    everywhere = [f"!{folder}/none" for folder in FOLDERS]
    chance, outcomes = random.Random(10), set()
    for _ in range(ROUNDS):
        lines = [pattern(chance) for _ in range(chance.randint(1, 5))]
        (tmp_path / ".dockerignore").write_text("\n".join(lines + everywhere))
        Engine.sent = None
        subprocess.run(["docker", "build", tmp_path], env=environment, capture_output=True, timeout=60)
        (tmp_path / ".dockerignore").write_text("\n".join(lines))
        try:
            files = TreeWalker(tmp_path, select_build_context(tmp_path, "Dockerfile", set())).walk()
            ours = sorted(os.fsdecode(file.path) for file in files if stat.S_ISREG(file.listed.mode))
        except Refusal:
            ours = None
        assert ours == Engine.sent, lines
        outcomes.add(len(ours or ()))
    assert len(outcomes) > 10
