"""A person's SSH client, and checks of what it can do in a deployment."""

import os
import random
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.programs import build_image
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import ROOT

BLOB = random.Random(57).randbytes(9 << 20)
STAYS = "trap exit TERM; while :; do sleep 1; done"
# It listens where only the container itself gets, and outlives the session, as the server of an editor does.
SERVER = "mkdir -p /tmp/www; echo inside >/tmp/www/index.html; httpd -p 127.0.0.1:7100 -h /tmp/www"


@dataclass
class Computer:
    """A person's computer: its folder has the SSH configuration."""

    folder: Path
    environment: dict[str, str]

    @classmethod
    def of(cls, site, folder, home=None):
        variables = {**site.environment, "DMS_HOME": str(home or site.home), "HOME": str(folder)}
        computer = cls(folder, os.environ | variables | {"GIT_SSH_COMMAND": f"ssh -F '{folder}/.ssh/config'"})
        computer.run("dms", "ssh-config")
        return computer

    def words(self, program, *words):
        if program == "dms":
            return [str(ROOT / "dms"), *words]
        ours = ["-F", str(self.folder / ".ssh/config")] if program in ("ssh", "scp", "sftp") else []
        return [program, *ours, *words]

    def run(self, *words, stdin=b"", code=0):
        done = subprocess.run(
            self.words(*words),
            input=stdin,
            capture_output=True,
            env=self.environment,
            cwd=self.folder,
            timeout=120,
        )
        assert done.returncode == code, done.stderr.decode()
        return done

    def says(self, *words, **more):
        return self.run(*words, **more).stdout.decode().strip()

    @contextmanager
    def started(self, *words, **more):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | more
        with subprocess.Popen(self.words(*words), env=self.environment, **pipes) as process:
            try:
                yield process
            finally:
                process.terminate()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def list_processes(site, deployment):
    return site.cli("exec", deployment, "--", "ps").stdout


def check_commands(computer, host):
    done = computer.run("ssh", host, "cat; echo b >&2; exit 7", stdin=BLOB, code=7)
    assert (done.stdout == BLOB, done.stderr) == (True, b"b\n")


def check_file_copies(computer, host):
    (computer.folder / "tree/deep").mkdir(parents=True)
    (computer.folder / "tree/deep/it's a blob").write_bytes(BLOB)
    (computer.folder / "tree/deep/it's a blob").chmod(0o750)
    computer.run("scp", "-rp", "tree", f"{host}:copied")
    assert computer.says("ssh", host, "stat -c '%a %s' copied/deep/*") == f"750 {len(BLOB)}"
    computer.run("scp", "-r", f"{host}:copied", "back")
    assert (computer.folder / "back/deep/it's a blob").read_bytes() == BLOB
    script = (
        b"mkdir d\nrename copied d/moved\nsymlink d/moved link\nchmod 700 d\nls -l link/deep\nrm link\ndf\n"
    )
    assert "it's a blob" in computer.says("sftp", "-b", "-", host, stdin=script)
    assert computer.says("ssh", host, "stat -c %a d; ls") == "700\nd"
    computer.run("ssh", host, "rm -r d")


def check_port_forwards(computer, host):
    computer.run("ssh", host, SERVER)
    local, socks = find_free_port(), find_free_port()
    with computer.started("ssh", "-N", f"-L{local}:localhost:7100", f"-D{socks}", host):
        wait_for(lambda: is_listening(socks), what="the proxy", timeout_s=60)
        direct = [f"http://127.0.0.1:{local}/"] * 20
        assert computer.says("curl", "-sSZ", "--noproxy", "*", *direct).split() == ["inside"] * 20
        through = ("--noproxy", "", "--socks5-hostname", f"127.0.0.1:{socks}")
        assert computer.says("curl", "-sS", *through, "http://localhost:7100/") == "inside"


def check_rsync_and_git(computer, host):
    (computer.folder / "project").mkdir()
    (computer.folder / "project/blob").write_bytes(BLOB)
    computer.run("rsync", "-a", "-e", computer.environment["GIT_SSH_COMMAND"], "project/", f"{host}:synced/")
    assert computer.says("ssh", host, "wc -c <synced/blob") == str(len(BLOB))
    git = ("git", "-c", "user.name=A", "-c", "user.email=a@example.org", "-C", "project")
    computer.run("ssh", host, "git init -q --bare -b main work.git")
    for words in (
        ("init", "-b", "main"),
        ("add", "."),
        ("commit", "-m", "First"),
        ("push", f"{host}:work.git", "main"),
    ):
        computer.run(*git, *words)
    computer.run("git", "clone", f"{host}:work.git", "cloned")
    assert (computer.folder / "cloned/blob").read_bytes() == BLOB


@contextmanager
def build_ssh_tools_image(folder, tag="dms-test/workbench:1"):
    """An image with Debian's own shell, rsync and git, and a user who is not root."""
    require("rsync")
    links = "".join(f"RUN ln -s git /usr/bin/git-{name}-pack\n" for name in ("upload", "receive"))
    user = "RUN echo ada:x:1000:1000::/home/ada:/bin/sh >>/etc/passwd; mkdir -p /home/ada; chown 1000 /home/ada\n"
    with build_image(tag, folder, f"{links}{user}USER ada\n", "bash", "rsync", "git") as made:
        yield made
