"""The everyday lines of Compose do here what they do there. Each day runs twice, and Compose is the judge."""

import io
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from docker import APIClient

from tests.e2e.judge.sides import PATIENCE_S
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.site import Site
from workers.images import base

COMPOSE = """
x-small: &small {image: "dms.local/base:1", cpus: 0.05, mem_limit: 32m, network_mode: none}
services:
  db: {<<: *small, command: sleep 900, stop_grace_period: 5m, environment: {V: "${V:-old}"}}
  web: {<<: *small, command: sleep 901, init: true, depends_on: [db], environment: {V: "${V:-old}"}}
  other: {<<: *small, command: sleep 902, init: true}
  tests: {<<: *small, command: sh -c 'sleep 1; exit 3', profiles: [ci]}
"""


@dataclass
class Side:
    """One of the two programs, in the folder of a project."""

    folder: Path
    engine: APIClient
    site: Site | None

    def run(self, *words, check=True):
        if self.site is not None:
            return self.site.cli("compose", *words, check=check, timeout_s=PATIENCE_S)
        command = [require("compose_5"), *words]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=PATIENCE_S, stdin=subprocess.DEVNULL
        )
        assert not (check and done.returncode), done.stderr
        return done

    def say(self, *words):
        return self.run(*words).stdout.split()

    def running(self):
        return sorted(self.say("ps", "--services"))

    def inside(self, service, script):
        return self.say("exec", "-T", service, "sh", "-c", script)


def chosen_services(side):
    side.run("up", "-d", "web")
    yield side.running()
    (side.folder / ".env").write_text("V=new")
    side.run("up", "-d", "--dry-run")
    yield side.running()
    side.run("up", "-d", "--no-deps", "web")
    yield side.inside("web", "echo $V"), side.inside("db", "echo $V; touch /kept")
    side.inside("web", "touch /lost")
    side.run("up", "-d", "--no-deps", "--force-recreate", "--yes", "web")
    yield side.inside("web", "ls /lost 2>/dev/null; :"), side.inside("db", "ls /kept")
    yield side.run("up", "-d", "nobody", check=False).returncode


def commands_inside(side):
    side.run("up", "-d", "--scale", "other=2")
    yield len(side.say("ps", "-q", "other")), side.running()
    yield side.say("exec", "-T", "-e", "V=given", "-w", "/tmp", "web", "sh", "-c", "echo $V; pwd")
    yield side.say("run", "--rm", "-T", "--build", "--no-deps", "web", "sh", "-c", "echo $V")
    (side.folder / "there.txt").write_text("carried")
    side.run("cp", "there.txt", "web:/tmp/")
    side.run("cp", "web:/tmp/there.txt", "back.txt")
    yield (side.folder / "back.txt").read_text()
    yield "901" in side.say("top", "web")
    side.run("stop", "-t", "1", "db")  # it ignores the signal, and its file gives it five minutes
    side.run("kill", "other")
    yield side.running()


def exit_code(side):
    done = side.run("up", "--exit-code-from", "tests", "tests", check=False)
    yield done.returncode, side.running()


def exit_code_after_a_change(side):
    def write_tests(command, image="dms.local/base:1"):
        small = "init: true, cpus: 0.05, mem_limit: 32m, network_mode: none, pull_policy: never"
        (side.folder / "compose.yaml").write_text(
            f"services:\n  db: {{image: 'dms.local/base:1', {small}, command: sleep 900}}\n"
            f"  tests: {{image: '{image}', {small}, command: sh -c '{command}'}}\n"
        )

    def run_tests():
        return side.run("up", "--exit-code-from", "tests", check=False).returncode

    write_tests("exit 6")
    side.run("up", "-d", "db")
    yield run_tests(), side.running()
    write_tests("sleep 900")
    side.run("up", "-d")
    write_tests("exit 0")
    yield run_tests(), side.running()
    # Tests that cannot start do not pass because their previous version did.
    side.run("up", "-d", "db")
    write_tests("exit 0", image="dms.local/missing:1")
    yield run_tests()


def files_elsewhere(side):
    (side.folder / "env").mkdir()
    (side.folder / "env" / ".env").write_text("V=elsewhere")
    yield sorted(side.say("config", "--services"))
    yield side.say("-f", "compose.yaml", "--project-directory", "env", "config").count("elsewhere") > 0
    (side.folder / "compose.yaml").write_text("services: {web: {command: without an image}}")
    yield side.run("config", "-q", check=False).returncode
    (side.folder / "compose.yaml").write_text(COMPOSE)


def image_built_again(side):
    name, port = f"local-{os.getpid()}:1", 21_000 + os.getpid() % 1000
    service = f"{{image: '{name}', pull_policy: never, init: true, command: sleep 900, ports: ['{port}:80']}}"
    (side.folder / "compose.yaml").write_text(f"services: {{web: {service}}}")
    try:
        for word in ("first", "second"):
            dockerfile = f"FROM dms.local/base:1\nENV WORD={word}".encode()
            list(side.engine.build(fileobj=io.BytesIO(dockerfile), tag=name, rm=True))
            side.run("up", "-d", "--yes")  # the site asks before an unchanged service loses its files
            yield side.inside("web", "echo $WORD")
        yield side.say("port", "web", "80")[0]
    finally:
        side.run("down", "-t", "0")
        side.engine.remove_image(name, force=True)


@pytest.mark.timeout(3 * PATIENCE_S)
@pytest.mark.parametrize(
    "day",
    rotate(
        [
            chosen_services,
            image_built_again,
            files_elsewhere,
            exit_code_after_a_change,
            exit_code,
            commands_inside,
        ],
        1,
        others=pytest.mark.soak,
    ),
)
def test_everyday_commands_behave_as_in_docker_compose(day, site, docker_client, tmp_path, monkeypatch):
    base.ensure_base_image(docker_client.api, timeout_s=PATIENCE_S)
    seen = []
    for name, where in (("compose", None), ("site", site)):
        (folder := tmp_path / name / f"{day.__name__}-{os.getpid()}").mkdir(parents=True)
        (folder / "compose.yaml").write_text(COMPOSE)
        monkeypatch.chdir(folder)
        side = Side(folder, docker_client.api, where)
        try:
            seen.append(list(day(side)))
        finally:
            side.run("--profile", "ci", "down", "-t", "0", check=False)
    assert seen[1] == seen[0]
