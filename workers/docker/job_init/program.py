"""Runs the command of a job inside its container, as the only child of the engine's init.

Arguments: the path of the marker, the number of the stop signal, and the command.

Like an init, it passes each signal on to the command, and exits with the command's code. When the job is stopped, it
also touches the marker, brings the signal to the processes that have work to save, and waits for them; see `stopping`.
On request, it counts the input that the command reads; see `input_relay`.

The interpreter runs with only its built-in modules; see `runtime`.
"""

import errno
import os
import sys

from deployments.formats.input_report import REPORT_VARIABLE
from workers.docker.job_init import stray_files
from workers.docker.job_init.input_relay import InputRelay
from workers.docker.job_init.stopping import INIT_PID, JobStop, send_signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` only adds enums to it, and they need much of the standard library

DEFAULT_PATH = b"/bin:/usr/bin"
NOT_FOUND_CODE, NOT_EXECUTABLE_CODE = 127, 126
ELF_MAGIC = b"\x7fELF"
# Variables that would load the image's libraries into this interpreter arrive with this prefix.
DEFERRED_PREFIX = "DMS_JOB_"
DEFERRED_VARIABLES = ("LD_PRELOAD", "LD_AUDIT")
# The seconds between the stop signal and the kill. The command does not get this variable.
STOP_TIMEOUT_VARIABLE = "DMS_JOB_STOP_TIMEOUT_S"
DEFAULT_STOP_TIMEOUT_S = 10
# The home of an account that the node has added, because the image has none for the job's user.
ADDED_HOME = b"/.dms/home"
# The node sets this bit in the marker's mode if the coming stop is a person's Ctrl-C.
INTERRUPT_BIT = 0o100


def run_job(marker: str, stop_signal: int, command: list[str]) -> int:
    """Run the command, and return the exit code for the container."""
    signals = signal.valid_signals()
    original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    relay = InputRelay() if REPORT_VARIABLE in os.environ else None
    main_pid = os.fork()
    if main_pid == 0:
        if relay:
            relay.connect_command()
        enter_foreground()
        # Python ignores these two, and the command would inherit that.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, original_mask)
        return exec_command([os.fsencode(word) for word in command], read_environment())

    if relay:
        relay.start()
    stop, is_marked = None, False
    while True:
        received = signal.sigtimedwait(signals, stop.advance()) if stop else signal.sigwaitinfo(signals)
        if received is None:
            continue
        if received.si_signo == signal.SIGCHLD:
            ended_pid, status = os.waitpid(main_pid, os.WNOHANG)
            if ended_pid:
                break
            continue
        # Signals from outside arrive through the init. Others come from the job itself, for example from `pkill`.
        if received.si_signo in (stop_signal, signal.SIGTERM) and received.si_pid <= INIT_PID:
            is_marked = touch_marker(marker)
            if stop is None:
                timeout_s = int(os.environ.get(STOP_TIMEOUT_VARIABLE, DEFAULT_STOP_TIMEOUT_S))
                stop = JobStop(main_pid, received.si_signo, timeout_s, is_interrupt=is_interrupt(marker))
            else:
                stop.repeat(received.si_signo)
        else:
            send_signal(main_pid, received.si_signo)

    code = 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
    if stop:
        stop.wait_for_orphans()
        if code == 0 and not is_marked:
            code = 128 + stop_signal  # otherwise the job would count as finished
    if relay:
        relay.report_reading()
    return code


def enter_foreground() -> None:
    """Give this process its own group, and the terminal if there is one."""
    os.setpgid(0, 0)
    if os.isatty(0):
        os.tcsetpgrp(0, os.getpid())


def read_environment() -> dict[bytes, bytes]:
    """Return the variables of the job. `os.environ` differs, because Python may add a locale to it."""
    with open("/proc/self/environ", "rb") as file:
        entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    environment = {name: value for name, _, value in entries if name}
    for name in (STOP_TIMEOUT_VARIABLE, REPORT_VARIABLE):
        environment.pop(name.encode(), None)
    for name in DEFERRED_VARIABLES:
        if value := environment.pop(f"{DEFERRED_PREFIX}{name}".encode(), None):
            environment[name.encode()] = value
    if user := find_added_account():
        environment.setdefault(b"USER", user)
        if environment.get(b"HOME", b"/") in (b"/", b"/root"):  # the image has set it for root
            environment[b"HOME"] = ADDED_HOME
    return environment


def find_added_account() -> bytes:
    """Return the name of this user if the node has added its account, or else an empty string."""
    try:
        with open("/etc/passwd", "rb") as file:
            rows = [line.split(b":") for line in file]
    except OSError:
        return b""
    uid = b"%d" % os.getuid()
    return next((row[0] for row in rows if row[2:3] == [uid] and row[5:6] == [ADDED_HOME]), b"")


def exec_command(command: list[bytes], environment: dict[bytes, bytes]) -> int:
    """Replace this process as the C library's `execvp` does. If that fails, say why and return an exit code."""
    program = command[0]
    folders = [b""] if b"/" in program else environment.get(b"PATH", DEFAULT_PATH).split(b":")
    failure = errno.ENOENT
    for folder in folders:
        try:
            exec_file(os.path.join(folder, program), command, environment)
        except OSError as error:
            if error.errno and error.errno not in (errno.ENOENT, errno.ENOTDIR):
                failure = error.errno
    os.write(2, b"[FATAL dms-init] exec %s failed: %s\n" % (program, os.strerror(failure).encode()))
    return NOT_FOUND_CODE if failure == errno.ENOENT else NOT_EXECUTABLE_CODE


def exec_file(path: bytes, command: list[bytes], environment: dict[bytes, bytes]) -> None:
    """Replace this process by a program, or by a shell if the file is a script without `#!`."""
    try:
        os.execve(path, command, environment)
    except OSError as error:
        if error.errno != errno.ENOEXEC or is_binary_program(path):
            raise
        os.execve(b"/bin/sh", [b"/bin/sh", path, *command[1:]], environment)


def is_binary_program(path: bytes) -> bool:
    """Say whether a file is a compiled program. A shell would report one for another processor as a syntax error."""
    with open(path, "rb") as file:
        return file.read(len(ELF_MAGIC)) == ELF_MAGIC


def touch_marker(marker: str) -> bool:
    """Tell the node that the job was asked to stop. Return whether that has worked."""
    try:
        os.utime(marker)
    except OSError:
        return False
    return True


def is_interrupt(marker: str) -> bool:
    """Say whether the node has marked the stop as a Ctrl-C."""
    try:
        return bool(os.stat(marker).st_mode & INTERRUPT_BIT)
    except OSError:
        return False


def main() -> None:
    """Run the job that the arguments name, and exit with its code."""
    stray_files.remove_marker()
    code = run_job(sys.argv[1], int(sys.argv[2]), sys.argv[3:])
    stray_files.mark_if_clean()
    os._exit(code)
