"""`./dms` in processes that need not load it first: tests run thousands of commands, most of them to look once more.

A server has loaded the command line and forks for each command. The command is a process of its own, with the
arguments, environment and streams that it was given, and loads the rest itself. There is a server for each environment,
because some settings are read while modules load. The servers are forks of one process that has loaded the libraries.

Some verbs work on the site's database themselves. Before the first of them, the server loads the site's code, too; each
command then reads the settings of its own home.
"""

import atexit
import ctypes
import gc
import json
import os
import selectors
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parents[2]
# What a command reads when it runs, and no module while it loads.
OF_ONE_COMMAND = frozenset({"DMS_HOME", "DMS_TESTBED", "DMS_URL", "DMS_TOKEN", "PYTEST_CURRENT_TEST"})
NUMBER = struct.Struct("!i")
MFD_CLOEXEC = 1
REQUEST_MAX = 1 << 24
# Verbs that work on the database, and what they load for it.
DIRECT = frozenset({"audit", "cap", "role", "team", "user"})
CODE = (
    "capabilities.anchor.contexts",
    "dmsweb.accounts.services",
    "dmsweb.cli.accounts.role",
    "dmsweb.cli.accounts.team",
    "dmsweb.cli.accounts.user",
    "dmsweb.cli.permissions.audit",
    "dmsweb.cli.permissions.cap",
    "dmsweb.database.schema",
    "dmsweb.setup.prepare",
)
# Libraries that commands load with the site's models, and that read no settings while they load.
LIBRARIES = (
    "httpx",
    "pydantic.plugin._loader",
    "redis.asyncio",
    "celery.fixups.django",
    "celery.loaders.app",
    "celery.app.backends",
    "channels.layers",
    "cryptography.x509",
    "websockets.sync.client",
    "django.contrib.admin.apps",
    "django.db.backends.sqlite3.base",
    "allauth.core.internal.modelkit",
    "allauth.core.ratelimit",
)


class Server:
    """One process that forks commands, and how to ask it.

    Everything goes over one socket: the server says there that it has loaded, and gets the commands. It ends when this
    end closes, as it does with this process.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._socket, other = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with other, _memory() as written:
            written.write(json.dumps({**environment, "PYTHONPATH": str(ROOT)}).encode())
            written.flush()
            socket.send_fds(_libraries(_network()), [b"!"], [other.fileno(), written.fileno()])
        self.loaded = bool(self._socket.recv(1))

    def run(
        self, request: Mapping[str, object], streams: Sequence[IO[bytes]], timeout_s: float
    ) -> int | None:
        """Run a command with these three streams; return its exit code, None when it took too long and was killed."""
        connection, other = socket.socketpair()
        with connection, _memory() as written:
            written.write(json.dumps(request).encode())
            written.flush()
            with other:
                files = [other.fileno(), written.fileno(), *(stream.fileno() for stream in streams)]
                socket.send_fds(self._socket, [b"!"], files)
            pid = NUMBER.unpack(connection.recv(NUMBER.size, socket.MSG_WAITALL))[0]
            connection.settimeout(timeout_s)
            try:
                code: int = NUMBER.unpack(connection.recv(NUMBER.size, socket.MSG_WAITALL))[0]
            except TimeoutError:
                os.kill(pid, signal.SIGKILL)
                return None
            except KeyboardInterrupt:
                # The command must have ended before a fixture stops what it may be starting.
                with suppress(ProcessLookupError, TimeoutError):
                    os.kill(pid, signal.SIGINT)
                    connection.recv(NUMBER.size, socket.MSG_WAITALL)
                raise
            return code


def _network() -> int:
    """Return the network namespace of this thread. A command must run there, and a fork stays in that of its server."""
    return Path("/proc/thread-self/ns/net").stat().st_ino


@cache
def _libraries(network: int) -> socket.socket:
    """Start the process that loads the libraries and forks the servers of `network`; it ends when this end closes."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        subprocess.Popen(
            [
                sys.executable,
                "-P",
                "-c",
                "from tests.support.forked import fork; fork()",
                str(theirs.fileno()),
            ],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
            # After Ctrl-C, fixtures still need commands to stop their sites.
            start_new_session=True,
        )
    return ours


_servers: dict[tuple[int, frozenset[tuple[str, str]]], Server] = {}


def run(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    *,
    timeout_s: float,
    stdin: str | None = None,
    folder: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run `./dms ARGUMENTS` as `subprocess.run` would, and return what it printed."""
    folder = folder or Path.cwd()
    shared = {name: value for name, value in environment.items() if name not in OF_ONE_COMMAND}
    key = _network(), frozenset(shared.items())
    if key not in _servers:
        _servers[key] = Server(shared)
    if not _servers[key].loaded:
        # With such settings the command line does not even load: what it says then is what the test wants to see.
        return subprocess.run(
            [sys.executable, "-P", "-m", "dmsweb.cli", *arguments],
            cwd=folder,
            env=dict(environment),
            capture_output=True,
            text=True,
            timeout=timeout_s,
            input=stdin,
        )
    request = {"arguments": list(arguments), "environment": dict(environment), "folder": str(folder)}
    with _memory() as given, _memory() as out, _memory() as err:
        given.write((stdin or "").encode())
        given.seek(0)
        code = _servers[key].run(request, (given, out, err), timeout_s)
        for file in (out, err):
            file.seek(0)
        printed, said = out.read().decode(), err.read().decode()
    if code is None:
        raise subprocess.TimeoutExpired(["dms", *arguments], timeout_s, printed, said)
    return subprocess.CompletedProcess(["dms", *arguments], code, printed, said)


def _memory() -> IO[bytes]:
    """Return a file that needs no room on a disk: a test may have filled it."""
    # conda-forge's Python has no os.memfd_create.
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"dms", MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create failed")
    return os.fdopen(descriptor, "w+b")


def fork() -> None:
    """Load the libraries, then fork a server for each environment that is sent."""
    for name in LIBRARIES:
        import_module(name)
    gc.freeze()
    asked = socket.socket(fileno=int(sys.argv[1]))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for the servers
    while True:
        message, files, _, _ = socket.recv_fds(asked, 1, 2)
        if not message:
            return
        if not os.fork():
            asked.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            with os.fdopen(files[1], "rb") as written:
                written.seek(0)
                os.environ.clear()
                os.environ.update(json.load(written))
            serve(socket.socket(fileno=files[0]))
            return
        for file in files:
            os.close(file)


def serve(asked: socket.socket) -> None:
    """Fork a command for each connection; in the forked process, run it and exit with its code."""
    from dmsweb.cli import main

    for name in (
        "dmsweb.cli.deployments.lists",
        "dmsweb.cli.deployments.show",
        "dmsweb.cli.launch.testbed",
        "dmsweb.cli.run.run",
    ):
        import_module(name)  # loaded once, here

    asked.send(b"!")
    woken, wake = socket.socketpair()
    for end in (woken, wake):
        end.setblocking(False)
    signal.set_wakeup_fd(wake.fileno(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    running: dict[int, socket.socket] = {}
    gc.freeze()  # what is loaded stays shared with the commands
    selector = selectors.DefaultSelector()  # `select` refuses handles over 1023, and tests have such
    for end in (asked, woken):
        selector.register(end, selectors.EVENT_READ)
    while True:
        readable = {key.fileobj for key, _ in selector.select()}
        if woken in readable:
            woken.recv(512)
            while running and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                with (
                    running.pop(ended[0]) as connection,
                    suppress(OSError),
                ):  # whoever asked may have given up
                    connection.send(NUMBER.pack(os.waitstatus_to_exitcode(ended[1])))
        if asked in readable:
            message, files, _, _ = socket.recv_fds(asked, 1, 5)
            if not message:
                return
            connection = socket.socket(fileno=files.pop(0))
            if DIRECT & set(json.loads(os.pread(files[0], REQUEST_MAX, 0))["arguments"][:1]):
                _load_site()
            pid = os.fork()
            if not pid:
                for one in (selector, asked, woken, wake, connection, *running.values()):
                    one.close()
                _become(files)
                _leave(main.run(sys.argv[1:]))
            connection.send(NUMBER.pack(pid))
            running[pid] = connection
            for file in files:
                os.close(file)


@cache
def _load_site() -> None:
    """Load the site's code with the settings of an empty home, and forget these settings."""
    import django
    from django.conf import settings
    from django.core.cache import caches
    from django.db import connections
    from django.utils.functional import empty

    before = dict(os.environ)
    with tempfile.TemporaryDirectory(prefix="dms-forked-") as home:
        os.environ |= {"DMS_HOME": home, "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
        django.setup()
        for name in CODE:
            import_module(name)
        for handler in (caches, connections):
            for name in handler:
                with suppress(AttributeError):
                    del handler[name]
            vars(handler).pop("settings", None)
            handler._settings = None
    del sys.modules["dmsweb.settings"]
    settings._wrapped = empty
    os.environ.clear()
    os.environ.update(before)
    gc.collect()
    gc.freeze()


def _leave(code: int) -> None:
    """End the process as Python does, but do not take apart module by module what was loaded once."""
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        stream.flush()
    os._exit(code)


def _become(files: Sequence[int]) -> None:
    """Take the arguments, environment, folder and streams of a command."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with os.fdopen(files[0], "rb") as written:
        written.seek(0)
        request = json.load(written)
    for number, file in enumerate(files[1:]):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(request["environment"])
    os.chdir(request["folder"])
    sys.argv = ["dms", *request["arguments"]]
