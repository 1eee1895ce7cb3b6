"""Runs restic, release 0.14 or later. Nothing here needs Django, because a restore begins without a site.

Every method raises Refusal in plain words, and Interrupted when the worker stops. The key and the credentials travel
in the environment and in private files: every user of the machine can read command lines.
"""

import itertools
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import batched
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from node.backups.rules import (
    FULL,
    LOCKED,
    ListedSnapshot,
    RepositoryAddress,
    RepositoryKind,
    RepositoryLocation,
    SavedSnapshot,
    SnapshotFile,
    SnapshotTags,
    build_restic_refusal,
    parse_ssh_host_key,
)
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping

# A snapshot builds on the last one of the same host and folder, and a container's host name changes.
HOST: Final = "dms"
INHERITED: Final = re.compile(r"PATH|TMPDIR|SSL_CERT_(FILE|DIR)|(https?|no)_proxy", re.IGNORECASE)
SSH_OPTIONS: Final = (
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "StrictHostKeyChecking=yes",
    "GlobalKnownHostsFile=/dev/null",
    "HostKeyAlias=repository",
    "ConnectTimeout=15",
    "ServerAliveInterval=30",
)
INCOMPLETE: Final = 3  # restic's exit code for a snapshot that lacks some files
POLL_S: Final = 0.2
STOP_TIMEOUT_S: Final = 3.0
CHUNK: Final = 1 << 20
ERRORS_MAX: Final = 1 << 20
FORGET_AT_ONCE: Final = 500
STARTED: Final = "started"
# A restic that runs renews its lock every five minutes. After this time, all of them take it for left over.
LOCK_RENEWED: Final = timedelta(minutes=30)


class RepositoryLock(NamedTuple):
    """A lock of the repository: its holder, and when that renewed it."""

    host: str
    pid: int
    at: datetime


@dataclass(frozen=True, slots=True)
class Restic:
    """One repository. `folder` is a private place for restic's cache and for the files that ssh needs.

    Without `locks`, restic only reads, and the locks of a lost machine are not in its way. `wrap` is a command that
    becomes restic, such as `unshare`.
    """

    location: RepositoryLocation
    folder: Path
    locks: bool = True
    wrap: tuple[str, ...] = ()

    def identity(self) -> str:
        """Return the repository's id, which shows within a short time that the address and the key are right."""
        output = self._stream_output("cat", "config", "--no-lock", within_s=NUMBERS.backup_answer_s)
        return str(json.loads(b"".join(output))["id"])

    def init(self) -> None:
        """Make the repository."""
        self._run("init", within_s=NUMBERS.backup_answer_s)

    def backup(
        self,
        folder: Path,
        tags: SnapshotTags,
        *,
        beside: Sequence[str] = (),
        exclude: Sequence[str] = (),
        parent: str = "",
    ) -> SavedSnapshot:
        """Save a folder as /NAME, so that its own owner and mode are kept. Links are not followed.

        `beside` names more things, from the folder above. restic does not read again what has not changed since
        `parent`, which by default is the last snapshot of the same paths.
        """
        options = [
            *(f"--tag={word}" for word in tags.to_restic_tags()),
            *(f"--exclude={pattern}" for pattern in exclude),
        ]
        options += [f"--parent={parent}"] if parent else []
        unread: list[str] = []
        arguments = ("backup", "--quiet", f"--host={HOST}", *options, "--", folder.name, *beside)
        *_, summary = self._stream_json(*arguments, cwd=folder.parent, unread=unread)
        numbers = (summary[name] for name in ("total_files_processed", "total_bytes_processed", "data_added"))
        files, size, added = map(int, numbers)
        # A file that its workload has deleted in the meantime is no loss.
        lost = tuple(name for name in dict.fromkeys(unread) if not _is_gone(folder.parent / name))
        return SavedSnapshot(summary["snapshot_id"], folder.name, files, size, added, lost)

    def list_snapshots(self) -> list[ListedSnapshot]:
        """Return all snapshots, the oldest first."""
        documents = json.loads(b"".join(self._stream_output("snapshots", "--json", "--no-lock"))) or []
        snapshots = [
            ListedSnapshot(
                document["id"],
                Path(document["paths"][0]).name,
                datetime.fromisoformat(document["time"]),
                SnapshotTags.from_restic_tags(document.get("tags") or ()),
            )
            for document in documents
        ]
        return sorted(snapshots, key=lambda snapshot: snapshot.at)

    def ls(self, snapshot: str, folder: str = "") -> Iterator[SnapshotFile]:
        """Yield all entries of a snapshot, or `folder` (/ROOT/..) and what lies directly in it."""
        for document in self._stream_json("ls", "--no-lock", "--", snapshot, *filter(None, [folder])):
            if "path" in document:
                size, mode, uid, gid = (int(document.get(name, 0)) for name in ("size", "mode", "uid", "gid"))
                yield SnapshotFile(
                    document["path"],
                    document["type"],
                    size,
                    mode & 0o777,
                    uid,
                    gid,
                    datetime.fromisoformat(document["mtime"]),
                )

    def dump(self, snapshot: str, path: str) -> Generator[bytes]:
        """Yield the content of a file (/ROOT/..), or a folder as a tar archive."""
        return self._stream_output("dump", "--", snapshot, path)

    def restore(
        self,
        snapshot: str,
        target: Path,
        *,
        include: Sequence[str] = (),
        exclude: Sequence[str] = (),
        verify: bool = False,
    ) -> None:
        """Write the files of a snapshot to `target`/ROOT. Only root restores their owners.

        `include` or `exclude` has restic's patterns. With `verify`, restic reads the files again and checks them.
        """
        options = [f"--include={pattern}" for pattern in include] + ["--verify"] * verify
        options += [f"--exclude={pattern}" for pattern in exclude]
        options += ["--sparse"] * can_restore_sparse_files()
        self._run("restore", f"--target={target}", *options, "--", snapshot)

    def forget(self, snapshots: Sequence[str]) -> None:
        """Delete snapshots. Their data stays until `prune`."""
        for batch in batched(snapshots, FORGET_AT_ONCE, strict=False):
            self._run("forget", "--", *batch)

    def prune(self) -> None:
        """Delete the data that no snapshot needs."""
        try:
            self._run("prune")
        except Refusal as refusal:
            if refusal.code != FULL:
                raise
            self._run("prune", "--max-repack-size=0")  # it then copies nothing, and frees a little less

    def check(self, part: int = 1, of: int = 1) -> None:
        """Check the structure of the repository, and read one part of its data."""
        self._run("check", f"--read-data-subset={part}/{of}")

    def _run(self, *arguments: str, within_s: float | None = None) -> None:
        for _ in self._stream_output(*arguments, within_s=within_s):
            pass

    def _stream_json(
        self, command: str, *arguments: str, cwd: Path | None = None, unread: list[str] | None = None
    ) -> Iterator[dict[str, Any]]:
        with closing(self._stream_output(command, "--json", *arguments, cwd=cwd, unread=unread)) as output:
            yield from (json.loads(line) for line in split_chunks_into_lines(output) if line.startswith(b"{"))

    def _stream_output(
        self,
        *arguments: str,
        cwd: Path | None = None,
        within_s: float | None = None,
        unread: list[str] | None = None,
    ) -> Generator[bytes]:
        """Yield what restic prints. A locked repository is freed of the locks of dead programs, and waited for."""
        until = time.monotonic() + NUMBERS.backup_lock_wait_s
        for retries in itertools.count():
            try:
                yield from self._run_once(arguments, cwd, within_s or NUMBERS.backup_step_s, unread)
                return
            except Refusal as refusal:
                if refusal.code != LOCKED or time.monotonic() > until:
                    raise
            if retries:  # the lock of a dead program needs no wait
                sleep_unless_stopping(compute_backoff_s(retries - 1, first_s=1.0, max_s=30.0))
            if all(map(self._is_stale_lock, self._list_locks())):
                self._run("unlock")

    def _list_locks(self) -> Iterator[RepositoryLock]:
        for key in b"".join(self._stream_output("list", "locks", "--no-lock")).decode().split():
            with suppress(Refusal):  # it has just been renewed or removed
                document = json.loads(b"".join(self._stream_output("cat", "lock", key, "--no-lock")))
                yield RepositoryLock(
                    document.get("hostname", ""),
                    document.get("pid", 0),
                    datetime.fromisoformat(document["time"]),
                )

    def _is_stale_lock(self, lock: RepositoryLock) -> bool:
        """Say whether the holder of a lock has certainly ended.

        restic's `unlock` takes any lock with this host name for one of this machine. Many machines are called debian.
        """
        own = lock.host == socket.gethostname() and (self.folder / STARTED / str(lock.pid)).exists()
        return datetime.now(UTC) - lock.at > LOCK_RENEWED or (own and not psutil.pid_exists(lock.pid))

    @contextmanager
    def _track_process(self, process: subprocess.Popen[bytes]) -> Iterator[None]:
        """Note that a process is one of this site. The note stays if it fails, because so may its lock."""
        markers, old = self.folder / STARTED, time.time() - 2 * NUMBERS.backup_step_s
        markers.mkdir(exist_ok=True)
        for path in markers.iterdir():
            with suppress(FileNotFoundError):
                if path.stat().st_mtime < old:
                    path.unlink()
        (marker := markers / str(process.pid)).touch()
        yield
        if process.returncode == 0:
            marker.unlink(missing_ok=True)

    def _run_once(
        self, arguments: Sequence[str], cwd: Path | None, within_s: float, unread: list[str] | None
    ) -> Iterator[bytes]:
        raise_if_stopping()
        until = time.monotonic() + within_s
        with (
            self._prepare_command() as (command, variables, log),
            tempfile.TemporaryFile(dir=self.folder) as errors,
        ):
            started = _run_process([*command, *arguments], variables, cwd or Path("/"), errors.fileno())
            with started as process, self._track_process(process):
                assert process.stdout is not None
                poller = select.poll()
                poller.register(process.stdout, select.POLLIN)
                while not (late := time.monotonic() > until):
                    raise_if_stopping()
                    if not poller.poll(POLL_S * 1000):
                        continue
                    if not (chunk := os.read(process.stdout.fileno(), CHUNK)):
                        process.wait()
                        break
                    yield chunk
            errors.seek(max(0, os.fstat(errors.fileno()).st_size - ERRORS_MAX))
            error_output = (errors.read() + (log.read_bytes() if log else b"")).decode(errors="replace")
        if late:
            raise build_restic_refusal(f"{error_output}\nit timed out after {within_s:.0f} s", self.location)
        if unread is not None and process.returncode == INCOMPLETE:
            unread += _parse_failed_paths(error_output)
        elif process.returncode:
            raise_if_stopping()
            raise build_restic_refusal(error_output, self.location)

    @contextmanager
    def _prepare_command(self) -> Iterator[tuple[list[str], dict[str, str], Path | None]]:
        """Yield the beginning of a command line, its environment, and the file with the errors of ssh."""
        location, address = self.location, self.location.validate()
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        command = [*self.wrap, _require_program("restic", "restic"), *([] if self.locks else ["--no-lock"])]
        variables = {name: value for name, value in os.environ.items() if INHERITED.fullmatch(name)} | {
            "HOME": str(self.folder),
            "RESTIC_CACHE_DIR": str(self.folder / "cache"),
            "RESTIC_REPOSITORY": location.address,
            "RESTIC_PASSWORD": location.key,
        }
        if address.kind is RepositoryKind.S3:
            variables |= {
                "AWS_ACCESS_KEY_ID": location.access_key,
                "AWS_SECRET_ACCESS_KEY": location.secret_key,
            }
            variables |= {"AWS_DEFAULT_REGION": location.region}
        if address.kind is not RepositoryKind.SFTP:
            yield command, variables, None
            return
        with tempfile.TemporaryDirectory(prefix="ssh-", dir=self.folder) as private:
            option = f"--option=sftp.command={_write_ssh_script(address, location, Path(private))}"
            yield [*command, option], variables, Path(private, "log")


@cache
def can_restore_sparse_files() -> bool:
    """Say whether restic can restore sparse files as such, which it does since 0.15."""
    command = [_require_program("restic", "restic"), "restore", "--help"]
    return b"--sparse" in subprocess.run(command, capture_output=True, check=False).stdout


def _write_ssh_script(address: RepositoryAddress, location: RepositoryLocation, folder: Path) -> str:
    """Return a script that connects to the SFTP server, and believes only the given host key."""
    options = " ".join(f"-o {option}" for option in (*SSH_OPTIONS, "UserKnownHostsFile=known"))
    server = f"-p {address.port or 22} -l {address.user} {address.host}"
    _require_program("ssh", "openssh-client")
    texts = {
        "key": location.ssh_key.replace("\r", "").strip(),
        "known": f"repository {parse_ssh_host_key(location.host_key)}",
        # restic may end before it has passed on why ssh has failed.
        "log": "",
        # ssh and restic each split paths with spaces in their own way.
        "connect": f'cd "$HOME/{folder.name}" && exec ssh -F /dev/null -i key {options} {server} -s sftp 2>>log',
    }
    for name, text in texts.items():
        (folder / name).touch(mode=0o600)
        (folder / name).write_text(f"{text}\n")
    return f"sh -c '. ~/{folder.name}/connect'"


def _require_program(name: str, package: str) -> str:
    if path := shutil.which(name):
        return path
    hint = f"install it on the site's first machine (Debian: apt-get install {package})"
    raise Refusal("tool_missing", f"{name} is not installed", status=409, hint=hint)


@contextmanager
def _run_process(
    command: list[str], variables: dict[str, str], cwd: Path, errors: int
) -> Iterator[subprocess.Popen[bytes]]:
    """Run restic for the time of the block. It removes its lock on SIGINT, which it also gets if this process dies."""
    guard = [path, "--pdeathsig", "INT"] if (path := shutil.which("setpriv")) else []
    try:
        process = subprocess.Popen(
            [*guard, *command],
            env=variables,
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
        )
    except OSError as error:
        raise Refusal("restic_failed", f"restic cannot start: {error}", status=409) from None
    with process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=STOP_TIMEOUT_S)
            process.kill()


def split_chunks_into_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines of an output, without their ends."""
    rest = b""
    for chunk in chunks:
        *whole, rest = (rest + chunk).split(b"\n")
        yield from whole
    yield rest


def _parse_failed_paths(errors: str) -> list[str]:
    """Return the paths that the errors of a backup name."""
    paths = []
    for line in errors.splitlines():
        with suppress(ValueError, KeyError, TypeError):
            paths.append(str(json.loads(line)["item"]))
    return paths


def _is_gone(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
