"""A person and their jobs change a project at random. Each run sees the laptop's files, and its own changes."""

import hashlib
import os
import random
import shutil
import stat
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from dmsweb.client import Client, Job
from tests.support.examples import get_search_length, get_search_seed
from tests.support.require import require
from tests.support.site import Site
from workers.images.base import REFERENCE
from workers.uploads.inputs import KEPT_MIN_ENTRIES

# Prints what `list_files` returns.
LIST = (
    "find . -mindepth 1 -exec stat -c '%n mode %f' {} +; find . -type f -exec stat -c '%n time %Y' {} + "
    "-exec md5sum {} +; for link in $(find . -type l); do echo $link to $(readlink $link); done; echo listed"
)
WAIT = "until [ -e /tmp/go ]; do sleep 0.05; done"
# Shell commands for the laptop and for jobs. Each file gets a fixed time, so that both agree on it.
CHANGES = (
    "echo {word} >> {file}; touch -d @{time} {file}",
    "touch -r {file} {new}; printf {word} | dd of={file} conv=notrunc 2>/dev/null; touch -r {new} {file}; rm {new}",
    "echo {word} > {new}; touch -r {file} {new}; mv {new} {file}",
    "echo {word} > {new}; touch -d @{time} {new}",
    "yes {word} | head -c 700000 > {new}; touch -d @{time} {new}",
    "touch -d @{time} {file}",
    "rm {file}",
    "mv {file} {new}",
    "mv {file} {new}; mv {other} {file}; mv {new} {other}",
    "chmod {file_mode} {file}",
    "chmod {folder_mode} {folder}",
    "mkdir -m 755 {new}; cp -p {file} {new}",
    "mv {folder} ./{word}",
    "rm -r {folder}; echo {word} > {folder}; touch -d @{time} {folder}",
    "rm {file}; mkdir -m 755 {file}; cp -p {other} {file}",
    "rm {file}; ln -s {word} {file}",
)


def list_files(top: Path) -> set[str]:
    lines = set()
    for path in top.rglob("*"):
        name, status = f"./{path.relative_to(top)}", path.lstat()
        lines.add(f"{name} mode {status.st_mode:x}")
        if stat.S_ISLNK(status.st_mode):
            lines.add(f"{name} to {path.readlink()}")
        elif stat.S_ISREG(status.st_mode):
            digest = hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()
            lines |= {f"{name} time {int(status.st_mtime)}", f"{digest}  {name}"}
    return lines


def read_contents(top: Path) -> dict[Path, bytes]:
    return {
        path.relative_to(top): bytes(path.readlink()) if path.is_symlink() else path.read_bytes()
        for path in top.rglob("*")
        if path.is_symlink() or path.is_file()
    }


def change_files(top: Path, chance: random.Random) -> str:
    """Make each kind of change with a chance of a half, and return a script that makes the same ones."""
    commands = []
    for template in chance.sample(CHANGES, len(CHANGES) // 2):
        paths = [path for path in sorted(top.rglob("*")) if not path.is_symlink()]
        file, other = chance.sample([path for path in paths if path.is_file()], 2)
        folder = chance.choice([path for path in paths if path.is_dir()])
        word = f"w{chance.getrandbits(28):07x}"
        names = {"file": file, "other": other, "folder": folder, "new": folder / word}
        command = template.format(
            **{key: path.relative_to(top) for key, path in names.items()},
            word=word,
            time=chance.randrange(10**9, 15 * 10**8),
            file_mode=chance.choice((600, 644, 755)),
            folder_mode=chance.choice((700, 755, 775)),
        )
        subprocess.run(["sh", "-ec", command], cwd=top, check=True, umask=0o022)
        commands.append(command)
    return "\n".join(commands)


@dataclass
class Run:
    """A job, with the files that it must find, and a folder that shows what it must have made of them."""

    job: Job
    lines: Iterator[str]
    uploaded: dict[Path, bytes]
    model: Path

    def read_listing(self) -> set[str]:
        return set(takewhile("listed".__ne__, self.lines))

    def check_end(self) -> None:
        assert self.read_listing() == list_files(self.model)
        results = self.model.with_suffix(".results")
        self.job.wait(60).download(into=results)
        written = read_contents(self.model).items() - self.uploaded.items()
        assert read_contents(results) == dict(written)


def start_run(client: Client, laptop: Path, chance: random.Random, name: str, *, waits: bool) -> Run:
    model = shutil.copytree(laptop, laptop.with_name(name), symlinks=True)
    script = "\n".join((LIST, change_files(model, chance), "echo listed", WAIT if waits else "", LIST))
    job = client.run(REFERENCE, ["sh", "-ec", script], name=name, upload=laptop, cpu=0.25, ram="128MiB")
    run = Run(job, job.logs(follow=True), read_contents(laptop), model)
    assert run.read_listing() == list_files(laptop)
    assert not run.read_listing()  # it has made its changes
    return run


def test_each_run_sees_only_the_laptops_files_and_its_own_changes(site: Site, tmp_path: Path) -> None:
    require("docker")
    seed, rounds = get_search_seed(), get_search_length(19)
    chance, laptop = random.Random(seed), tmp_path / "laptop"
    for number in range(4 * KEPT_MIN_ENTRIES):
        path = laptop / f"d{number % 8}" / f"e{number % 5}" / f"f{number}"
        path.parent.mkdir(0o755, parents=True, exist_ok=True)
        path.write_text(chance.randbytes(8).hex())
        os.utime(path, (10**9, 10**9))
    with Client(site.url, site.token) as client:
        for number in range(rounds):
            first = start_run(client, laptop, chance, f"first-{seed}-{number}", waits=True)
            assert any(site.home.glob("work/projects/*/")), "the project is too small to be kept"
            change_files(laptop, chance)
            second = start_run(client, laptop, chance, f"second-{seed}-{number}", waits=False)
            change_files(laptop, chance)
            second.check_end()
            site.cli("exec", first.job.id, "--", "touch", "/tmp/go")
            first.check_end()
            change_files(laptop, chance)
