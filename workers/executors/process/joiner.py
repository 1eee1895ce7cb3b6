"""A terminal's helper: enters a running sandbox and runs one command there, confined like the workload.

An interpreter without packages (`-I -S`) runs this file, so it uses only the standard library. Its argument is the
number of a socket. The worker sends one line of JSON with the request, and later lines {"signal": number}. The helper
answers with one line: {"ready": true}, together with the terminal's master descriptor, or {"error": ...}. When the
worker closes the socket or dies, the helper ends all processes in the command's session; with `hang_up` it only sends
SIGHUP, and goes on waiting. Its exit code is that of the command, or 128 + signal when the command was killed.

The sandbox must not reach anything outside through this process. Other processes therefore cannot read its memory (it
is not dumpable), and it closes every descriptor except the command's own before the command begins.
"""

import array  # noqa: F401 - socket.send_fds imports it on first use
import contextlib
import ctypes
import fcntl
import json
import os
import resource
import select
import signal
import socket
import struct
import sys
import termios
import time
import warnings  # noqa: F401 - os.execvpe imports it on first use
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING or __package__:
    from workers.executors import syscalls
else:
    sys.path.append(os.path.dirname(os.path.dirname(__file__)))  # noqa: PTH120
    import syscalls

INNER_ID = 65_534
HANG_UP_S = 1.0
END_S = 5.0
NAMESPACES = ("cgroup", "ipc", "uts", "net", "pid", "mnt")

_NS_GET_USERNS, _TIOCSPTLCK, _TIOCGPTN = 0xB701, 0x40045431, 0x80045430
_KEYCTL = {"x86_64": 250, "aarch64": 219, "riscv64": 219, "ppc64le": 271, "s390x": 280}
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_CAPBSET_DROP, _PR_SET_NO_NEW_PRIVS = 1, 4, 24, 38
_CAPABILITIES = 64
libc = ctypes.CDLL(None, use_errno=True)


def call_libc(function: Any, *arguments: Any) -> None:
    """Call a function of the C library. OSError when it fails."""
    if function(*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def enter_namespaces(pid: int) -> None:
    """Enter the namespaces of the sandbox's first process. Its PID namespace applies only to later children.

    The user namespace that owns the others comes first, because it gives the right to enter them. The user namespace of
    the process itself comes last.
    """
    folder = f"/proc/{pid}/ns"
    handles = {
        name: os.open(f"{folder}/{name}", os.O_RDONLY)
        for name in NAMESPACES
        if _has_other_namespace(pid, name)
    }
    own = os.open(f"{folder}/user", os.O_RDONLY) if _has_other_namespace(pid, "user") else -1
    if "mnt" in handles:
        owner = fcntl.ioctl(handles["mnt"], _NS_GET_USERNS)
        if os.fstat(owner).st_ino != os.stat("/proc/self/ns/user").st_ino:  # noqa: PTH116
            call_libc(libc.setns, owner, 0)
    for name in NAMESPACES:
        if name in handles:
            call_libc(libc.setns, handles[name], 0)
    # /proc is that of the sandbox by now, so compare the open descriptors instead of reading /proc/self.
    if own >= 0 and os.fstat(own).st_ino != os.fstat(owner).st_ino:
        call_libc(libc.setns, own, 0)


def _has_other_namespace(pid: int, name: str) -> bool:
    theirs, ours = (os.stat(f"/proc/{who}/ns/{name}").st_ino for who in (pid, "self"))  # noqa: PTH116
    return theirs != ours


def apply_limits(request: dict[str, Any]) -> None:
    """Apply the workload's limits to this process."""
    for path in request["join"]:
        with open(path, "w") as file:  # noqa: PTH123
            file.write("0")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    files = min(4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    if size := request["file_bytes"]:
        resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))
    if cpus := request["cpus"]:
        os.sched_setaffinity(0, cpus)


def open_pty(rows: int, columns: int) -> tuple[int, str]:
    """Open a new terminal in the sandbox, and return its master descriptor and the name of its other side."""
    master = os.open("/dev/ptmx", os.O_RDWR | os.O_NOCTTY)
    fcntl.ioctl(master, _TIOCSPTLCK, struct.pack("i", 0))
    number = struct.unpack("i", fcntl.ioctl(master, _TIOCGPTN, b"\0" * 4))[0]
    fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
    return master, f"/dev/pts/{number}"


def exec_command(request: dict[str, Any], slave: str) -> NoReturn:
    """Become the command, in a new session."""
    try:
        os.setsid()
        if slave:
            handle = os.open(slave, os.O_RDWR)
            fcntl.ioctl(handle, termios.TIOCSCTTY, 0)
            for number in (0, 1, 2):
                os.dup2(handle, number)
        call_libc(libc.prctl, _PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
        call_libc(libc.prctl, _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        for number in range(_CAPABILITIES):
            libc.prctl(_PR_CAPBSET_DROP, number, 0, 0, 0)
        for name in (
            signal.SIGINT,
            signal.SIGQUIT,
            signal.SIGTERM,
            signal.SIGHUP,
            signal.SIGPIPE,
            signal.SIGXFSZ,
        ):
            signal.signal(name, signal.SIG_DFL)
        os.umask(0o022)
        os.closerange(3, 4096)
        try:
            os.chdir(request["directory"])
        except OSError:
            os.chdir("/")
        os.execvpe(request["argv"][0], request["argv"], request["environment"])  # noqa: S606
    except OSError as error:
        with contextlib.suppress(OSError):
            os.write(2, f"{request['argv'][0]}: {error.strerror}\n".encode())
        os._exit(127 if isinstance(error, FileNotFoundError) else 126)
    finally:
        os._exit(126)


def list_session_pids(proc: int, leader: int) -> list[int]:
    """Return the processes of a session. `proc` is the host's /proc, opened before this process entered the sandbox."""
    pids = []
    for name in os.listdir(proc):  # noqa: PTH208
        if name.isdigit():
            with contextlib.suppress(OSError):
                handle = os.open(f"{name}/stat", os.O_RDONLY, dir_fd=proc)
                try:
                    fields = os.read(handle, 4096).decode(errors="replace").rpartition(")")[2].split()
                finally:
                    os.close(handle)
                if fields[0] not in "ZX" and int(fields[3]) == leader:
                    pids.append(int(name))
    return pids


def signal_session(proc: int, leader: int, number: int) -> None:
    """Send a signal to every process of the session."""
    for pid in list_session_pids(proc, leader):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def terminate_session(proc: int, leader: int) -> None:
    """Send SIGHUP to the session, and SIGKILL to what is left after `HANG_UP_S`."""
    began = time.monotonic()
    signal_session(proc, leader, signal.SIGHUP)
    while list_session_pids(proc, leader) and time.monotonic() - began < END_S:
        if time.monotonic() - began > HANG_UP_S:
            signal_session(proc, leader, signal.SIGKILL)
        time.sleep(0.02)


def hang_up(leader: int, *, tty: bool) -> None:
    """Do what `sessions.hang_up` does, which this program cannot import."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        for number in (signal.SIGHUP, signal.SIGCONT):
            os.kill(leader if tty else -leader, number)


def supervise_command(control: socket.socket, proc: int, child: int, request: dict[str, Any]) -> int:
    """Wait for the command and return its wait status. Pass signals on, and end the session when the worker is gone."""
    ended = syscalls.pidfd_open(child)
    poll = select.poll()
    poll.register(control, select.POLLIN)
    poll.register(ended, select.POLLIN)
    rest = b""
    while True:
        ready = {handle for handle, _ in poll.poll()}
        if ended in ready:
            return os.waitpid(child, 0)[1]
        chunk = control.recv(4096)
        if not chunk:
            if request.get("hang_up"):
                hang_up(child, tty=request["tty"])
            else:
                terminate_session(proc, child)
            return os.waitpid(child, 0)[1]
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            signal_session(proc, child, int(json.loads(line)["signal"]))


def main(number: int) -> int:
    """Run the command that the request on the socket describes, and return the exit code."""
    control = socket.socket(fileno=number)
    control.set_inheritable(False)
    for name in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(name, signal.SIG_IGN)
    step = "reading the request"
    try:
        received = b""
        while not received.endswith(b"\n"):
            chunk = control.recv(65_536)
            if not chunk:
                return 125
            received += chunk
        request = json.loads(received)
        # As for the workload. Only a process that can be dumped may write this file.
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:  # noqa: PTH123
            file.write(str(request["oom_score"]))
        step = "protecting the helper's memory"
        call_libc(libc.prctl, _PR_SET_DUMPABLE, 0, 0, 0, 0)
        proc = os.open("/proc", os.O_RDONLY | os.O_DIRECTORY)
        step = "joining the control group"
        apply_limits(request)
        step = "entering the sandbox"
        if os.geteuid() == 0:
            os.setgroups([])
        if keyctl := _KEYCTL.get(os.uname().machine):
            libc.syscall(keyctl, 1, None)
        # Inside, the folders of the standard library are missing or belong to the workload.
        sys.path.clear()
        enter_namespaces(request["pid"])
        step = "giving up rights"
        if count := request.get("max_processes"):
            resource.setrlimit(resource.RLIMIT_NPROC, (count, count))
        os.setresgid(INNER_ID, INNER_ID, INNER_ID)
        os.setresuid(INNER_ID, INNER_ID, INNER_ID)
        # A change of ids may have made the process dumpable again.
        call_libc(libc.prctl, _PR_SET_DUMPABLE, 0, 0, 0, 0)
        step = "opening a terminal"
        master, slave = open_pty(request["rows"], request["columns"]) if request["tty"] else (-1, "")
        child = os.fork()
        if child == 0:
            exec_command(request, slave)
        socket.send_fds(control, [b'{"ready": true}\n'], [master] if request["tty"] else [])
        if request["tty"]:
            os.close(master)
        for handle in (0, 1, 2):
            os.close(handle)
        status = os.waitstatus_to_exitcode(supervise_command(control, proc, child, request))
        return status if status >= 0 else 128 - status
    except Exception as error:  # noqa: BLE001 - the reason of any failure must reach the worker
        with contextlib.suppress(OSError):
            control.sendall(json.dumps({"error": f"{step}: {error}"}).encode() + b"\n")
        return 125


if __name__ == "__main__":
    os._exit(main(int(sys.argv[1])))
