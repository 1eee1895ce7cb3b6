"""The supervisor of one sandbox: a process that outlives restarts of the worker, writes the logs and records the end.

An interpreter without packages (`-I -S`) runs this file, so that the process stays small. It therefore uses only the
standard library. Its argument is the execution's folder, which holds `request.json`. The executor imports the functions
that both need.
"""

import json
import os
import select
import signal
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator

TYPE_CHECKING = False  # importing `typing` would make the process larger
if TYPE_CHECKING or __package__:
    from workers.executors import procfs, rotating_log, syscalls
else:
    sys.path.append(os.path.dirname(os.path.dirname(__file__)))  # noqa: PTH120
    import procfs
    import rotating_log
    import syscalls

READ_BYTES = 65_536
# Between two reads of a stream that is ahead of its reader.
THROTTLE_S = 0.05
DEPTH_MAX = 200
POLL_S = 0.2
MEMORY_DETAIL = "needed more memory than its {limit}"
PIDS_DETAIL = "reached its limit of {limit} processes, and {times} more were refused"


def format_size(size: int) -> str:
    """Return a size for people. The shim runs without the project's packages, so it cannot use theirs."""
    for shift, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if size >= 1 << shift:
            return f"{round(size / (1 << shift), 2):g} {unit}"
    return f"{size} B"


def read_start_ticks(pid: int) -> str:
    """Return when the process started, in ticks since boot; empty when it does not exist or is a zombie."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:  # noqa: PTH123
            fields = file.read().rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if fields[0] in "ZX" else fields[19]


def read_boot_id() -> str:
    """Return the id of this boot. Start ticks of another boot cannot be compared."""
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:  # noqa: PTH123
        return file.read().strip()


def write_json(path: str, document: dict[str, object]) -> None:
    """Write a document atomically."""
    temporary = f"{path}.{os.getpid()}"
    with open(temporary, "w", encoding="utf-8") as file:  # noqa: PTH123
        json.dump(document, file)
    os.replace(temporary, path)  # noqa: PTH105


def read_json(path: str) -> dict[str, object]:
    """Return a document, which is empty when the file does not exist."""
    try:
        with open(path, encoding="utf-8") as file:  # noqa: PTH123
            document = json.load(file)
    except FileNotFoundError, ValueError:
        return {}
    return document if isinstance(document, dict) else {}


def read_count(path: str, key: str) -> int:
    """Return the number after `key` in a control group's event file, or 0 when it cannot be read."""
    try:
        with open(path, encoding="ascii") as file:  # noqa: PTH123
            for line in file:
                name, _, value = line.partition(" ")
                if name == key:
                    return int(value)
    except OSError, ValueError:
        pass
    return 0


def read_cgroup_pids(path: str) -> list[int]:
    """Return the pids in a control group's `cgroup.procs`."""
    try:
        with open(path, encoding="ascii") as file:  # noqa: PTH123
            return [int(line) for line in file]
    except OSError:
        return []


def list_sandbox_pids(groups: dict[str, str], status: dict[str, object]) -> list[int]:
    """Return the processes of a sandbox: those of its control group, or without one those below its supervisor."""
    if groups.get("procs"):
        return read_cgroup_pids(groups["procs"])
    pid = status.get("pid")
    if isinstance(pid, int) and (status["boot_id"], status["ticks"]) == (
        read_boot_id(),
        read_start_ticks(pid),
    ):
        return procfs.find_sandbox_pids(pid)
    return []


def kill_all(list_pids: Callable[[], list[int]], within_s: float = 5.0) -> bool:
    """Kill the listed processes until none is left; False when some are left after `within_s`."""
    deadline = time.monotonic() + within_s
    while pids := list_pids():
        for pid in pids:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        if time.monotonic() > deadline:
            return False
        time.sleep(0.005)
    return True


class FolderTooDeepError(Exception):
    """Folders are nested so deeply that their size is not measured."""


def _walk_stats(name: str, above: int | None = None, depth: int = 0) -> Iterator[os.stat_result]:
    """Yield the status of everything below a folder. What is removed or replaced meanwhile is left out."""
    if depth > DEPTH_MAX:
        raise FolderTooDeepError(f"nested folders more than {DEPTH_MAX} deep")
    try:
        folder = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=above)
    except OSError:
        return
    try:
        path = f"/proc/self/fd/{folder}"
        if not os.access(path, os.R_OK | os.X_OK, effective_ids=True):
            # A workload can write to a folder that it has made unreadable for a site without root.
            os.chmod(path, os.fstat(folder).st_mode | stat.S_IRUSR | stat.S_IXUSR)  # noqa: PTH101
        for entry in os.listdir(path):  # noqa: PTH208
            try:
                file_stat = os.stat(entry, dir_fd=folder, follow_symlinks=False)
            except OSError:
                continue
            yield file_stat
            if stat.S_ISDIR(file_stat.st_mode):
                yield from _walk_stats(entry, folder, depth + 1)
    except OSError:
        return
    finally:
        os.close(folder)


def measure_sandbox_disk(folder: str, pids: Iterable[int] = ()) -> int:
    """Return the bytes that a folder occupies, including deleted files that are still open.

    Each inode counts as at least 4096 bytes. The open files of `pids` count. Links are never followed.
    Raises FolderTooDeepError.
    """
    total, seen = 0, set()
    for file_stat in _walk_stats(folder):
        if file_stat.st_nlink > 1 and not stat.S_ISDIR(file_stat.st_mode):
            if file_stat.st_ino in seen:
                continue
            seen.add(file_stat.st_ino)
        total += max(file_stat.st_blocks * 512, 4096)
    try:
        device = os.stat(folder).st_dev  # noqa: PTH116
    except OSError:
        return 0
    for pid in pids:
        try:
            handles = os.listdir(f"/proc/{pid}/fd")  # noqa: PTH208
        except OSError:
            continue
        for number in handles:
            try:
                file_stat = os.stat(f"/proc/{pid}/fd/{number}")  # noqa: PTH116
            except OSError:
                continue
            if file_stat.st_nlink == 0 and file_stat.st_dev == device and file_stat.st_ino not in seen:
                seen.add(file_stat.st_ino)
                total += file_stat.st_blocks * 512
    return total


class Shim:
    """Supervises one sandbox until its end."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.request = read_json(f"{folder}/request.json")
        self.limits: dict[str, int] = self.request["limits"]  # type: ignore[assignment]
        self.groups: dict[str, str] = self.request["groups"]  # type: ignore[assignment]
        self.status: dict[str, object] = {
            "state": "starting",
            "pid": os.getpid(),
            "ticks": read_start_ticks(os.getpid()),
            "boot_id": read_boot_id(),
            "started_at": time.time(),
        }
        self.stage = "setting up the sandbox"
        self.refused_forks = 0
        self.cause, self.detail = "", ""

    def list_pids(self) -> list[int]:
        """Return the processes of the sandbox."""
        return list_sandbox_pids(self.groups, self.status)

    def save(self) -> None:
        """Write the status to the file that the executor reads."""
        write_json(f"{self.folder}/status.json", self.status)

    def run(self, child: int, out: int, err: int, report: int) -> None:
        """Write the logs and check the limits until the sandbox has ended, then record its end."""
        logs = {
            stream: rotating_log.RotatingLog(f"{self.folder}/{name}.log", self.limits["log_bytes"])
            for stream, name in ((out, "stdout"), (err, "stderr"))
        }
        ended = syscalls.pidfd_open(child)
        poll = select.poll()
        for handle in (out, err, report, ended):
            poll.register(handle, select.POLLIN)
        open_streams, check_s = {out, err}, self.limits["check_ms"] / 1000
        next_check, last = time.monotonic() + check_s, 0.0
        next_poll = float("inf") if self.groups["procs"] else time.monotonic() + POLL_S
        wrote = -1
        while open_streams and not (last and time.monotonic() > last):
            timeout = max(0.0, (last or min(next_check, next_poll)) - time.monotonic())
            for handle, _ in poll.poll(timeout * 1000 + 1):
                if handle == ended:
                    # Read what is left in the pipes, but not longer than two seconds.
                    poll.unregister(ended)
                    last = time.monotonic() + 2.0
                    kill_all(self.list_pids)
                elif chunk := os.read(handle, READ_BYTES):
                    if handle == report:
                        self.handle_report(chunk.decode(errors="replace"))
                    else:
                        logs[handle].write(chunk, time.time_ns(), switched=handle != wrote)
                        wrote = handle
                        if not last and logs[handle].is_ahead_of_reader():
                            time.sleep(THROTTLE_S)
                else:
                    poll.unregister(handle)
                    open_streams.discard(handle)
            if not last and time.monotonic() >= next_check:
                began = time.monotonic()
                self.enforce_limits()
                now = time.monotonic()
                next_check = now + max(check_s, 20 * (now - began))
            if not last and time.monotonic() >= next_poll:
                began = time.process_time()
                self.poll_limits()
                next_poll = time.monotonic() + max(POLL_S, 20 * (time.process_time() - began))
        _, wait_status = os.waitpid(child, 0)
        code = os.waitstatus_to_exitcode(wait_status)
        self.record_exit(code if code >= 0 else 128 - code)

    def handle_report(self, text: str) -> None:
        """Handle the reports of the sandbox's start. Each line names a step, and the last one is `running`."""
        for line in text.splitlines():
            if line == "running":
                self.stage = ""
                self.status["state"] = "running"
                self.save()
            else:
                self.stage = line

    def enforce_limits(self) -> None:
        """Kill the sandbox when it exceeds its disk, or keeps forking at the limit of processes."""
        refused = read_count(self.groups["pids_events"], "max")
        if excess := self.describe_disk_excess(self.limits["disk_bytes"]):
            self.kill("disk_limit", excess)
        elif refused - self.refused_forks > self.limits["refused_forks"]:
            self.kill("pids_limit", PIDS_DETAIL.format(limit=self.limits["pids"], times=refused))
        self.refused_forks = refused

    def poll_limits(self) -> None:
        """Kill a sandbox without a control group when it exceeds its memory or reaches its limit of processes."""
        pids = self.list_pids()
        if procfs.measure_memory(pids) > self.limits["ram_bytes"]:
            self.kill("oom_killed", MEMORY_DETAIL.format(limit=format_size(self.limits["ram_bytes"])))
        elif len(pids) >= self.limits["pids"]:
            self.kill("pids_limit", f"reached its limit of {self.limits['pids']} processes")

    def describe_disk_excess(self, allowed: int) -> str:
        """Say how the sandbox uses more than so many bytes of its disk; empty if it does not, or has no limit."""
        if not (limit := self.limits["disk_bytes"]):
            return ""
        try:
            used = measure_sandbox_disk(f"{self.folder}/work", self.list_pids())
        except FolderTooDeepError as error:
            return str(error)
        return f"wrote {format_size(used)}, and its limit is {format_size(limit)}" if used > allowed else ""

    def kill(self, cause: str, detail: str) -> None:
        """Kill the sandbox and store the cause."""
        self.cause, self.detail = cause, detail
        kill_all(self.list_pids)

    def record_exit(self, code: int) -> None:
        """Find the cause of the end and write the last status."""
        wanted = read_json(f"{self.folder}/wanted.json")
        out_of_memory = read_count(self.groups["oom_events"], "oom_kill")
        refused = read_count(self.groups["pids_events"], "max")
        limit = self.limits["disk_bytes"]
        cause, detail = "completed", ""
        if self.cause:
            cause, detail = self.cause, self.detail
        elif wanted:
            cause, detail = str(wanted["cause"]), str(wanted["detail"])
        elif code == 0 and not self.stage:
            pass
        elif out_of_memory:
            cause, detail = "oom_killed", MEMORY_DETAIL.format(limit=format_size(self.limits["ram_bytes"]))
        elif limit and (code == 128 + signal.SIGXFSZ or self.describe_disk_excess(limit - 1)):
            cause, detail = "disk_limit", f"filled its disk of {format_size(limit)}"
        elif refused:
            cause = "pids_limit"
            detail = f"exit code {code}; " + PIDS_DETAIL.format(limit=self.limits["pids"], times=refused)
        elif self.stage:
            cause, detail = "start_failed", f"{self.stage} (exit code {code}): {self.read_last_error_line()}"
        elif code == 128 + signal.SIGKILL:
            cause, detail = "killed", "killed by signal 9"
        else:
            cause, detail = "exit_code", f"exit code {code}"
        self.status |= {"state": "exited", "exit_code": code, "cause": cause, "detail": detail}
        self.status["ended_at"] = time.time()
        self.save()

    def read_last_error_line(self) -> str:
        """Return the last line of the error log."""
        with open(f"{self.folder}/stderr.log", "rb") as file:  # noqa: PTH123
            lines = file.read(READ_BYTES).decode(errors="replace").strip().splitlines()
        return lines[-1] if lines else "no message"


def detach(folder: str) -> None:
    """Fork a process that is independent of the worker, and start and supervise the sandbox there.

    The calling process returns once the sandbox has been started.
    """
    ready, ready_writer = os.pipe()
    if os.fork():
        os.close(ready_writer)
        os.read(ready, 1)
        return
    os.setsid()
    if os.fork():
        os._exit(0)
    shim = Shim(folder)
    if not shim.groups["procs"]:
        syscalls.become_subreaper()  # orphans must stay among the descendants
    null = os.open(os.devnull, os.O_RDWR)
    for handle in (0, 1, 2):
        os.dup2(null, handle)
    for name in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(name, signal.SIG_IGN)
    pipes = [os.pipe() for _ in range(3)]
    child = os.fork()
    if child == 0:
        # Only the child imports this module, so that the supervisor stays small.
        sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))  # noqa: PTH100, PTH120
        import entry  # type: ignore[import-not-found]

        entry.enter(shim.request, [write for _, write in pipes])
    for _, write in pipes:
        os.close(write)
    shim.save()
    os.write(ready_writer, b"1")
    os.close(ready_writer)
    shim.run(child, *(read for read, _ in pipes))


if __name__ == "__main__":
    detach(sys.argv[1])
