"""Brings the stop signal of a job to the processes that have work to save, once to each. A part of `program`.

Three things stand between the signal and a training:

* A shell without a trap dies, and leaves the training behind. Such orphans get the signal when the command has ended.
* A shell with a trap runs it only after its foreground command has ended. So that command gets the signal, too.
* A launcher kills its workers after a time of its own, or signals their data loaders as well, for which PyTorch raises
  an error in the middle of the save. So the workers get the signal, and the launcher only after their end.

No process group ever gets the stop signal, because of those data loaders.

If the stop is a person's Ctrl-C, SIGINT takes the place of the stop signal, except for a process that is prepared only
for the latter. As in a terminal, SIGINT also reaches the children of a program: pools of workers would otherwise keep
it from ending, and data loaders end quietly on it.

A launcher is paused when one of its workers fails during the stop. If `torchrun` notices the failure first, it signals
the others again and kills them after 30 s.
"""

import os
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal

INIT_PID = 1
POLL_S = 0.1
# torchrun looks for failed workers ten times a second, and has to be paused before it finds one.
WORKER_POLL_S = 0.002
SHELLS = ("sh", "ash", "bash", "dash", "ksh", "mksh", "zsh")
# By the name of the program or of the Python module. Some only pass a signal on, but may hide a shell or a launcher.
LAUNCHERS = (
    *("torchrun", "torch.distributed.run", "torch.distributed.launch"),
    *("accelerate", "accelerate-launch", "accelerate.commands.launch", "accelerate.commands.accelerate_cli"),
    *("deepspeed", "deepspeed.launcher.launch", "mpirun", "mpiexec", "orterun", "prterun"),
    *("uv", "timeout"),
)
# Positions in /proc/PID/stat, after the name.
STATE, PARENT, GROUP, EXIT_STATUS = 0, 1, 2, 49


class Target:
    """A process that is to get the signal, with the commands or workers that it had at that time."""

    def __init__(self, pid: int, number: int, *, is_interrupt: bool) -> None:
        self.pid = pid
        self.number = number
        self.is_interrupt = is_interrupt
        self.is_signalled = False
        self.children: list[Target] = []
        self.is_launcher = False
        self._is_shell = False
        self._has_got_sigint = False
        self._interrupted_descendants: list[Target] = []
        self._is_inspected = False
        self._is_paused = False
        self._child_outputs: set[str] = set()

    def list_tree(self) -> list[Target]:
        """Return this target and all below it."""
        below = [target for child in self.children for target in child.list_tree()]
        return [self, *below, *self._interrupted_descendants]

    def advance(self, *, is_due: bool, is_late: bool) -> None:
        """Send the signals whose time has come.

        A process that is not due gets the signal only if it has a handler, or if the stop is late. It may be a short
        step of a script that wants to end in order, such as the copy of a checkpoint.
        """
        if is_late and self._is_shell and self._has_got_sigint and not self._has_running_child():
            # As after Ctrl-C in a terminal, it has gone on with its next command, which must not be killed unwarned.
            self.is_interrupt = self.is_signalled = self._has_got_sigint = self._is_inspected = False
        if not self._is_inspected:
            self._inspect(is_due=is_due)
            if self.children and not self.is_launcher:
                return  # a command that was forked just now still has the shell's name and handlers
        if self.is_launcher:
            self._advance_launcher(is_due=is_due, is_late=is_late)
            return
        self._child_outputs = advance_pipeline(
            self.children, self._child_outputs, is_due=self._has_got_sigint, is_late=is_late
        )
        # A script must not go on with its next command, as if the one that has saved had finished.
        if is_due or is_late or self._has_signalled_any() or self._has_handler():
            self._send()

    def derive_target(self, pid: int) -> Target:
        """Return another process as a target of the same stop."""
        return Target(pid, self.number, is_interrupt=self.is_interrupt)

    def interrupt(self) -> None:
        """Send SIGINT, after which the process gets no other signal, not even as an orphan."""
        self.is_signalled = self._is_inspected = True
        send_signal(self.pid, signal.SIGINT)

    def _inspect(self, *, is_due: bool) -> None:
        self._is_inspected = True
        name = read_program_name(self.pid)
        if name in LAUNCHERS:
            self.is_launcher = True
            self.children = [self.derive_target(pid) for pid in list_children(self.pid)]
        elif name in SHELLS:
            self._is_shell = True
            self.children = [self.derive_target(pid) for pid in list_foreground_commands(self.pid)]
            if is_due:
                self._send()

    def _advance_launcher(self, *, is_due: bool, is_late: bool) -> None:
        workers = [worker for worker in self.children if is_running(worker.pid)]
        if not workers:
            if is_due or is_late or not self.children or self._has_signalled_any():
                self._send()
            self._set_paused(is_paused=False)
            return
        # The launcher would end all workers because one has failed. Until then it runs, since they may need its store.
        if any(has_failed(worker.pid) for worker in self.children):
            self._set_paused(is_paused=True)
        is_due = is_due or self._has_signalled_any()
        # Often only the first worker saves, and the others would die at once.
        saving = [worker for worker in workers if has_handler(worker.pid, self.number)]
        for worker in saving or workers:
            worker.advance(is_due=is_due, is_late=is_late)

    def _has_signalled_any(self) -> bool:
        return any(target.is_signalled for target in self.list_tree())

    def _has_running_child(self) -> bool:
        return any(is_running(child.pid) for child in self.children)

    def _has_handler(self) -> bool:
        return has_handler(self.pid, self.number) or (
            self.is_interrupt and has_handler(self.pid, signal.SIGINT)
        )

    def _send(self) -> None:
        if self.is_signalled:
            return
        self.is_signalled = True
        number = choose_interrupt_signal(self.pid, self.number) if self.is_interrupt else self.number
        self._has_got_sigint = self.is_interrupt and number == signal.SIGINT
        is_program = not (self._is_shell or self.is_launcher)
        descendants = list_group_descendants(self.pid) if self._has_got_sigint and is_program else []
        send_signal(self.pid, number)
        self._interrupted_descendants = [
            self.derive_target(pid) for pid in descendants if not is_ignoring(pid, signal.SIGINT)
        ]
        for target in self._interrupted_descendants:
            target.interrupt()

    def _set_paused(self, *, is_paused: bool) -> None:
        if is_paused != self._is_paused:
            self._is_paused = is_paused
            send_signal(self.pid, signal.SIGSTOP if is_paused else signal.SIGCONT)


class JobStop:
    """The stop of a job, from the arrival of its signal. It is late after half of its timeout."""

    def __init__(self, main_pid: int, number: int, timeout_s: int, *, is_interrupt: bool) -> None:
        self._main = Target(main_pid, number, is_interrupt=is_interrupt)
        self._late_at = time.monotonic() + timeout_s / 2

    def advance(self) -> float:
        """Send the signals whose time has come while the command runs, and return the time until the next call."""
        self._main.advance(is_due=True, is_late=time.monotonic() >= self._late_at)
        return choose_poll_s([self._main])

    def repeat(self, number: int) -> None:
        """Pass a further stop signal on to the command, unless that is a launcher whose workers still save."""
        if self._main.is_signalled:
            send_signal(self._main.pid, number)

    def wait_for_orphans(self) -> None:
        """Signal each process once its parent has ended, and wait until none is left."""
        known = {target.pid: target for target in self._main.list_tree()}
        outputs: set[str] = set()
        while pids := [pid for pid in list_children(INIT_PID) if pid != os.getpid()]:
            orphans = [known.setdefault(pid, self._main.derive_target(pid)) for pid in pids]
            is_late = time.monotonic() >= self._late_at
            outputs = advance_pipeline(orphans, outputs, is_due=True, is_late=is_late)
            known |= {target.pid: target for orphan in orphans for target in orphan.list_tree()}
            time.sleep(choose_poll_s(orphans))


def advance_pipeline(
    targets: list[Target], earlier_outputs: set[str], *, is_due: bool = False, is_late: bool
) -> set[str]:
    """Advance the targets that read no other's output. Return their outputs, which the next call needs.

    In `python train.py | tee log`, Python could not print any more if `tee` ended first. So a process that reads the
    output of another gets the signal only after that one has ended, and after it has had a moment to read the rest.
    """
    outputs = {read_descriptor(target.pid, 1) for target in targets}
    outputs = {output for output in outputs if output.startswith("pipe:")}
    for target in targets:
        if read_descriptor(target.pid, 0) not in outputs | earlier_outputs:
            target.advance(is_due=is_due, is_late=is_late)
    return outputs


def choose_interrupt_signal(pid: int, stop_signal: int) -> int:
    """Return the signal that a process gets for Ctrl-C."""
    if not needs_stop_signal(pid, stop_signal):
        return signal.SIGINT
    # The Python of a script's environment chooses by itself; see `workers.scripts.installer.interrupt_hook`.
    is_python = os.path.basename(read_process_link(pid, "exe")).startswith("python")
    can_choose = is_python and has_handler(pid, signal.SIGRTMAX) and has_handler(pid, signal.SIGINT)
    return signal.SIGRTMAX if can_choose and stop_signal == signal.SIGTERM else stop_signal


def needs_stop_signal(pid: int, stop_signal: int) -> bool:
    """Say whether a process handles the stop signal or ignores SIGINT, or is the shell of such a command.

    A handler for SIGINT tells nothing, because shells and Python always have one. And a shell that gets SIGINT goes on
    with its next command unless the present one has died of that.
    """
    if has_handler(pid, stop_signal) or is_ignoring(pid, signal.SIGINT):
        return True
    commands = list_foreground_commands(pid) if read_program_name(pid) in SHELLS else []
    return any(needs_stop_signal(command, stop_signal) for command in commands)


def choose_poll_s(roots: list[Target]) -> float:
    """Return how soon the targets need another look."""
    launchers = [target for root in roots for target in root.list_tree() if target.is_launcher]
    has_workers = any(sum(is_running(child.pid) for child in launcher.children) > 1 for launcher in launchers)
    return WORKER_POLL_S if has_workers else POLL_S


def send_signal(pid: int, number: int) -> None:
    """Signal a process, unless it has ended or has changed to a user whom this one may not signal."""
    try:
        os.kill(pid, number)
    except ProcessLookupError, PermissionError:
        return


def read_program_name(pid: int) -> str:
    """Return the name of the program that a process runs. For Python, that is its script or module."""
    words = iter(read_process_file(pid, "cmdline").split("\0"))
    name = os.path.basename(next(words)).removeprefix("-")
    if not name.startswith("python"):
        return name
    for word in words:
        if word in ("-W", "-X"):
            next(words, "")
        elif not word.startswith("-"):
            return os.path.basename(word)
    return name


def list_foreground_commands(shell_pid: int) -> list[int]:
    """Return the processes for which a shell waits."""
    return [pid for pid in list_children(shell_pid) if not is_in_background(pid, shell_pid)]


def is_in_background(pid: int, shell_pid: int) -> bool:
    """Say whether a shell has started a process with `&`. Its trap then runs at once, and decides about that process.

    A shell lets such a process ignore SIGINT and SIGQUIT, and read /dev/null. The process may have changed the first
    two since, and the third may also be the script's own wish.
    """
    reads_null = read_descriptor(pid, 0) == os.devnull and describe_input(pid) != describe_input(shell_pid)
    if is_ignoring(shell_pid, signal.SIGINT):  # all its commands inherit that
        return reads_null
    # Some shells always ignore SIGQUIT.
    is_ignoring_quit = is_ignoring(pid, signal.SIGQUIT) and read_program_name(pid) not in SHELLS
    is_unclear = has_handler(pid, signal.SIGQUIT)
    return is_ignoring(pid, signal.SIGINT) or is_ignoring_quit or (is_unclear and reads_null)


def describe_input(pid: int) -> tuple[str, str]:
    """Return the standard input of a process with its flags. The engine opens /dev/null for writing, too."""
    return read_descriptor(pid, 0), read_process_field(pid, "fdinfo/0", "flags")


def has_handler(pid: int, number: int) -> bool:
    """Say whether a process catches a signal."""
    return is_in_signal_set(pid, "SigCgt", number)


def is_ignoring(pid: int, number: int) -> bool:
    """Say whether a process ignores a signal."""
    return is_in_signal_set(pid, "SigIgn", number)


def is_in_signal_set(pid: int, field: str, number: int) -> bool:
    """Say whether one of the signal sets in the status of a process has this signal."""
    return bool(int(read_process_field(pid, "status", field) or "0", 16) >> (number - 1) & 1)


def list_children(parent: int) -> list[int]:
    """Return the children of a process."""
    return [pid for pid in list_processes() if read_stat_field(pid, PARENT) == str(parent)]


def list_group_descendants(ancestor: int) -> list[int]:
    """Return the processes below one that have stayed in its group, and so would share a Ctrl-C with it."""
    group = read_stat_field(ancestor, GROUP)
    parents = {
        pid: read_stat_field(pid, PARENT) for pid in list_processes() if read_stat_field(pid, GROUP) == group
    }
    family = [ancestor]
    for member in family:
        family += [pid for pid, parent in parents.items() if parent == str(member)]
    return family[1:]


def list_processes() -> list[int]:
    """Return the processes of the container."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def is_running(pid: int) -> bool:
    """Say whether a process has not ended."""
    return read_stat_field(pid, STATE) not in ("", "Z", "X")


def has_failed(pid: int) -> bool:
    """Say whether a process has ended with a signal or an error, and its parent has not noticed yet."""
    return not is_running(pid) and read_stat_field(pid, EXIT_STATUS) not in ("", "0")


def read_stat_field(pid: int, position: int) -> str:
    """Return a field of /proc/PID/stat, or an empty string if the process is gone."""
    fields = read_process_file(pid, "stat").rpartition(") ")[2].split()
    return fields[position] if position < len(fields) else ""


def read_process_field(pid: int, file: str, field: str) -> str:
    """Return the value in the line `field: value` of a file of a process, or an empty string."""
    return f"\n{read_process_file(pid, file)}".partition(f"\n{field}:")[2].partition("\n")[0].strip()


def read_process_file(pid: int, name: str) -> str:
    """Return a file of a process in /proc, or an empty string if it cannot be read."""
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def read_descriptor(pid: int, descriptor: int) -> str:
    """Return what a file descriptor of a process refers to, or an empty string."""
    return read_process_link(pid, f"fd/{descriptor}")


def read_process_link(pid: int, name: str) -> str:
    """Return the target of a link of a process in /proc, or an empty string."""
    try:
        return os.readlink(f"/proc/{pid}/{name}")
    except OSError:
        return ""
