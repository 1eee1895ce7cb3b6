"""Everyday lines of ssh, scp and sftp give the same output and exit code with a deployment as with OpenSSH's server.

Both run the same image. sshd runs in inetd mode, in a container without a network.
"""

import os
import shlex
import subprocess
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.engine import connect_to_engine
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.ssh import STAYS, Computer
from tests.support.programs import build_image
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for

HOST = "twin.dms"
IMAGE_PATH = "/opt/tools/bin:/usr/bin:/bin"
PREPARE_IMAGE = """
printf '%s\\n' root::0:0::/root:/usr/bin/bash ada::1000:1000::/home/ada:/usr/bin/bash >/etc/passwd
echo sshd:x:99:99::/:/bin/false >>/etc/passwd
printf '%s\\n' root:x:0: ada:x:1000: staff:x:50:ada >/etc/group
echo 'READ="$READ /etc/profile"' >/etc/profile
mkdir -p /run/sshd /home/ada /srv/data/deep
for home in /root /home/ada; do
  echo 'READ="$READ .profile"; greet() { echo hello; }; PATH=~/bin:$PATH; PS1=' >$home/.profile
  echo 'READ="$READ .bashrc"' >$home/.bashrc
  echo 'echo bye' >$home/.bash_logout
done
echo notes >/home/ada/notes
chown -R ada:ada /home/ada
cd /srv
echo one >data/a.txt; echo two >data/b.txt; echo three >'data/deep/with space'; echo secret >secret
chmod 600 secret /etc/ssh/key
ln -s data/deep link; ln -s nowhere dangling
touch -d 2020-02-03 data/*
"""
# The variables are those that Debian's configuration accepts.
SSHD_CONFIG = f"""
HostKey /etc/ssh/key
PermitRootLogin yes
PermitEmptyPasswords yes
PrintLastLog no
AcceptEnv LANG LC_*
SetEnv PATH={IMAGE_PATH}
Subsystem sftp internal-sftp
"""
# `batch` runs its arguments as the commands of sftp. One that begins with a dash may fail.
PRELUDE = """
ssh() { command ssh -F "$CONFIG" "$@"; }
scp() { command scp -F "$CONFIG" "$@"; }
batch() { printf '%s\\n' "$@" | sftp -F "$CONFIG" -b - $H; }
echo content >file
"""
LINES = {
    "streams and exit code": "ssh $H 'echo out; echo err >&2; exit 7'",
    "high exit code": "ssh $H 'exit 137'",
    "identity": "ssh $H 'id; pwd; umask; echo $0 $# $USER $LOGNAME $HOME $SHELL $SHLVL $PATH'",
    "ssh variables": "ssh $H 'echo ${SSH_CONNECTION:+a} ${SSH_CLIENT:+b} ${SSH_TTY:+c} ${SSH_AUTH_SOCK:+d}'",
    "locale": "LANG=C LC_TIME=POSIX OTHER=x ssh $H 'echo $LANG $LC_TIME $OTHER'",
    "startup files of a command": "ssh $H 'echo $READ; shopt login_shell'",
    "quoting": """ssh $H printf '%s,' 'a b' "'c d'" ä漢 '~' '/srv/data/*.txt'""",
    "unknown command": "ssh $H no-such-program",
    "not executable": "ssh $H /srv/data/a.txt",
    "syntax error": "ssh $H 'if then'",
    "protected file": "ssh $H cat /srv/secret",
    "large input": "seq 200000 | ssh $H cat | md5sum",
    "no input": "echo unread | ssh -n $H wc -c",
    "unread input": "yes | ssh $H head -n 1",
    "unread output": "ssh $H yes | head -n 1; echo ${PIPESTATUS[0]}",
    "tar through a pipe": "ssh $H tar -C /srv -c data | tar x; cat data/deep/*",
    "script on input": "echo 'echo $1; exit 3' | ssh $H bash -s word",
    "login shell": "echo 'echo $0 $# $- $READ $PATH $ENV$BASH_ENV; greet; shopt login_shell; exit 4' | ssh -T $H",
    "login shell without input": "ssh -T $H",
    "interactive shell": "echo '{ echo $0 $READ $HISTFILE $SHLVL; greet; shopt; set -o; } >seen; logout 5' "
    "| ssh -tt $H >/dev/null; echo $?; ssh $H cat seen",
    "terminal": "TERM=vt100 ssh -S none -tt $H 'test $SSH_TTY = $(tty) && echo $TERM >&2; exit 2'",
    "no terminal": "ssh $H tty",
    "background job": "job=$(ssh $H 'nohup sleep 600 >/dev/null 2>&1 & echo $!'); ssh $H kill $job",
    "unknown subsystem": "ssh -s $H nothing 2>/dev/null",
    "unknown user": "ssh -S none -l nemo $H true 2>/dev/null",
    "closed port": "ssh -W 127.0.0.1:9 $H",
    "upload": "scp file $H: && ssh $H 'stat -c \"%U %G %a\" file; cat file'",
    "upload with attributes": "chmod 751 file; touch -d 2021-01-01 file; scp -p file $H:'~/kept'; "
    "ssh $H stat -c %a,%Y kept",
    "upload of a tree": "mkdir -p t/u; cp file t/u; scp -r t $H:tree; scp -r t $H:tree; ssh $H find tree | sort",
    "upload of a read-only file": "chmod 444 file; scp file $H:object; echo $?; scp -p file $H:object2; echo $?; "
    "scp file $H:object; ssh $H 'stat -c %a,%s object object2; cat object'",
    "upload of a read-only tree": "mkdir t; cp file t; chmod 444 t/file; chmod 555 t; scp -r t $H:fixed; echo $?; "
    "chmod 755 t; ssh $H stat -c %a,%s fixed/file",
    "upload to a missing folder": "scp file $H:missing/file; scp file $H:missing/",
    "upload to a protected folder": "scp file $H:/etc/",
    "download by pattern": "scp $H:'/srv/data/*.txt' $H:'/srv/link/with space' . && cat *",
    "download from a named home": "scp $H:~ada/notes . && cat notes; scp $H:~nemo/notes .",
    "download of a tree": "scp -r $H:/srv/link got && find got",
    "failing downloads": "scp $H:missing $H:/srv/data $H:/srv/secret .; echo $?; ls",
    "old scp protocol": "scp -O file $H:old && scp -O $H:old back && cat back",
    "sftp cd": "batch pwd 'cd /srv/link' pwd 'cd ..' pwd '-cd no' '-cd no/no' '-cd a.txt' '-cd ../dangling'",
    "sftp ls": "batch 'cd /srv/data' 'ls -a' 'ls -l' 'ls -l *.txt' 'ls -n' 'ls ../link/' 'ls missing'",
    "sftp folders": "batch 'mkdir d' '-mkdir d' '-mkdir e/f' 'put file d' '-rmdir d' '-rm d' 'rm d/*' 'rmdir d'",
    "sftp rename": "batch 'put file r1' 'put file r2' '-rename -l r1 r2' 'rename r1 r2' 'ls r?' 'rename r2 no/'",
    "sftp links": "batch 'put file l1' 'ln l1 l2' 'ln -s l1 l3' '-ln -s l1 l3' 'get l3' 'chgrp -h 50 l3' "
    "'get /srv/dangling'; ssh $H stat -c %N,%h,%g 'l?'",
    "sftp attributes": "batch 'put file m' 'chmod 640 m' 'chgrp 50 m' '-chown 99 m' '-chmod 600 /srv/secret'; "
    "ssh $H stat -c %a,%u,%g m",
    "sftp resume": "printf con >part; batch 'put part whole' 'reput file whole' 'reget whole part'; cat part",
    "sftp copy": "batch 'cp /srv/data/a.txt copy' 'get copy' 'cp missing other'; cat copy",
}


@dataclass
class Connection:
    """A shared connection to one of the servers."""

    config: Path
    environment: dict[str, str]

    def run(self, line, folder):
        folder.mkdir(exist_ok=True)
        result = subprocess.run(
            ["bash", "-c", PRELUDE + line],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            cwd=folder,
            env=self.environment | {"CONFIG": str(self.config), "H": HOST},
            timeout=60,
        )
        return result.returncode, result.stdout.decode(), result.stderr.decode()

    @contextmanager
    def start(self, *arguments):
        command = ["ssh", "-F", self.config, *arguments, HOST]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self.environment
        ) as ssh:
            try:
                yield ssh
            finally:
                ssh.kill()


@pytest.fixture(scope="module")
def twin_image(tmp_path_factory):
    sshd = Path(require("sshd"))
    folder = tmp_path_factory.mktemp("image")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"], check=True)
    (folder / "sshd_config").write_text(SSHD_CONFIG)
    (folder / "prepare").write_text(PREPARE_IMAGE)
    # Since OpenSSH 9.8, the server consists of several programs.
    helpers = Path("/usr/lib/openssh")
    programs = ["sshd", "sshd-session", "sshd-auth", "bash", "scp", "nohup", "tty"]
    dockerfile = (
        f"COPY . /etc/ssh/\nRUN sh -e /etc/ssh/prepare && mkdir -p /usr/lib && ln -s /usr/bin {helpers}\n"
        f"ENV PATH={IMAGE_PATH}\n"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{os.environ['PATH']}:{sshd.parent}:{helpers}")
        with build_image("dms-test/sshd:1", folder, dockerfile, *programs) as tag:
            yield tag


@pytest.fixture(scope="module")
def sshd_settings(twin_image):
    with closing(connect_to_engine()) as engine:
        container = engine.containers.run(twin_image, ["sh", "-c", STAYS], detach=True, network_mode="none")
        proxy = shlex.join(["docker", "exec", "-i", str(container.id), "/usr/bin/sshd", "-i"])
        yield f"ProxyCommand {proxy}\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n"
        container.remove(force=True)


@pytest.fixture(scope="module")
def computer(site, twin_image, tmp_path_factory):
    resources = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    deployment = deploy(site, make_ensemble(STAYS, image=twin_image, resources=resources), Name="twin")
    wait_for_status(site, deployment, "Running")
    yield Computer.of(site, tmp_path_factory.mktemp("computer"))
    shut_down(site, deployment)


@pytest.fixture(scope="module", params=rotate(["root", "ada"], 1, others=pytest.mark.soak))
def connections(request, computer, sshd_settings, tmp_path_factory):
    """The connections of one user to sshd and to the deployment."""
    opened = []
    with ExitStack() as stack:
        for settings in (sshd_settings, (computer.folder / ".ssh/config").read_text()):
            folder = tmp_path_factory.mktemp("ssh")
            common = f"User {request.param}\nControlPath {folder}/s\nBatchMode yes\nLogLevel ERROR\n"
            (folder / "config").write_text(f"{common}SendEnv LANG LC_TIME OTHER\n{settings}")
            connection = Connection(folder / "config", computer.environment | {"LANG": "C", "LC_TIME": "C"})
            stack.enter_context(connection.start("-MN"))
            wait_for((folder / "s").exists, what="the shared connection", timeout_s=60)
            assert connection.run("ssh $H whoami", folder) == (0, f"{request.param}\n", "")
            opened.append(connection)
        yield opened


@pytest.mark.parametrize("name", rotate(list(LINES), len(LINES) // 2, others=pytest.mark.soak))
def test_command_gives_the_same_result_as_with_sshd(connections, name, tmp_path):
    sshd, ours = connections
    assert ours.run(LINES[name], tmp_path / "ours") == sshd.run(LINES[name], tmp_path / "sshd")


def test_same_processes_survive_a_broken_connection_as_with_sshd(connections, tmp_path):
    typed = b"nohup sleep 7001 >/dev/null 2>&1 &\nsleep 7002 & disown\nsleep 7003 &\nsleep 7004\n"
    listing = "ssh $H 'ps -u $USER -o args=' | grep -oP '^sleep \\K700.' | sort | xargs"

    def wait_for_jobs(connection, jobs):
        wait_for(
            lambda: connection.run(listing, tmp_path)[1].strip() == jobs, what=jobs, timeout_s=60, every_s=1
        )

    for connection in connections:
        with connection.start("-tt", "-S", "none") as ssh:
            ssh.stdin.write(typed)
            ssh.stdin.flush()
            wait_for_jobs(connection, "7001 7002 7003 7004")
        wait_for_jobs(connection, "7001 7002")
