"""Gathers the files of the base image from the machine. The same machine always yields the same bytes."""

import hashlib
import io
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import build_unreachable_error

TOOLS = re.findall(
    r"\S+",
    """sh awk basename base64 cat chmod chown cmp cp cut date dd df diff dirname du echo env expr false find grep gzip
    head hostname id kill ln ls md5sum mkdir mkfifo mktemp mv nohup nproc od printenv printf ps pwd readlink realpath rm
    rmdir sed seq sha256sum sleep sort stat stty sync tail tar tee test timeout touch tr true truncate tty uname uniq wc
    which whoami xargs yes""",
)
SKIPPED = {
    "__pycache__",
    "site-packages",
    "dist-packages",
    "test",
    "tests",
    "idlelib",
    "turtledemo",
    "tkinter",
}
SKIPPED |= {"ensurepip", "lib2to3", "pydoc_data"}
# Editline falls back to "dumb" without TERM, and Docker sets "xterm" for a container with a terminal.
TERMINALS = (
    "dumb",
    "linux",
    "screen",
    "screen-256color",
    "tmux-256color",
    "vt100",
    "xterm",
    "xterm-256color",
)
TERMINFO_FOLDERS = (Path("/lib/terminfo"), Path("/usr/share/terminfo"))
FOLDERS = {"bin": 0o755, "etc": 0o755, "root": 0o700, "tmp": 0o1777, "var": 0o755, "var/tmp": 0o1777}
TEXTS = {
    "etc/passwd": "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/sh\n",
    "etc/group": "root:x:0:\nnogroup:x:65534:\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}
# Debian's busybox is built without nohup, which people need over ssh.
NOHUP = """#!/bin/sh
[ "$1" != -- ] || shift
[ $# -gt 0 ] || { echo 'usage: nohup COMMAND [ARGUMENT...]' >&2; exit 127; }
trap '' HUP
[ ! -t 0 ] || exec </dev/null
if [ -t 1 ]; then
  for nohup_file in nohup.out "$HOME/nohup.out"; do (umask 077; : >>"$nohup_file") 2>/dev/null && break; done
  echo "nohup: the output goes to $nohup_file" >&2
  exec >>"$nohup_file"
fi
[ ! -t 2 ] || exec 2>&1
exec "$@"
"""
STAND_INS = Path(__file__).with_name("stand_ins")


class BaseImageLayer:
    """The files and links of an image layer, by their path in the image."""

    def __init__(self) -> None:
        self._files: dict[str, tuple[int, bytes]] = {}
        self._links: dict[str, str] = {}
        self._folders = dict(FOLDERS)
        for path, text in TEXTS.items():
            self.add(path, text.encode())

    def add(self, path: str, content: bytes, mode: int = 0o644) -> None:
        """Put a file at `path` (without the leading slash)."""
        self._files[path] = (mode, content)

    def copy(self, source: Path, path: str = "") -> None:
        """Put the file `source` at `path`, by default the same path as on this machine. Links are followed."""
        mode = 0o755 if os.access(source, os.X_OK) else 0o644
        # ldd reports the libraries of conda's Python by several paths such as bin/../lib/libz.so.
        self.add(path or os.path.normpath(source).lstrip("/"), source.read_bytes(), mode)

    def copy_programs(self, programs: Mapping[str, Path]) -> None:
        """Put programs into /bin. Names of one file become links: Rust's coreutils are one file of over 10 MB."""
        names: dict[tuple[int, int], str] = {}
        for name, program in programs.items():
            status = program.stat()
            first_name = names.setdefault((status.st_dev, status.st_ino), name)
            if first_name == name:
                self.copy(program, f"bin/{name}")
            else:
                self.add_link(f"bin/{name}", first_name)

    def copy_libraries(self, libraries: Sequence[Path]) -> None:
        """Put shared libraries at their paths, and link them from the folder of the C library.

        The image has no ld.so.cache and no LD_LIBRARY_PATH, so its loader would not look in /usr/local/lib.
        """
        libc = next((library for library in libraries if library.name.startswith("libc.so")), None)
        for library in libraries:
            self.copy(library)
            if libc:
                self.add_link(
                    os.path.normpath(libc.with_name(library.name)).lstrip("/"), os.path.normpath(library)
                )

    def copy_terminals(self, folders: Iterable[Path]) -> None:
        """Put the descriptions of common terminals from these terminfo databases at their paths.

        Without them, a Python whose `readline` is editline complains on import. Each build of ncurses reads its
        own database, whose subfolders are named by a letter or by its code.
        """
        for folder in folders:
            for terminal in TERMINALS:
                for subfolder in (terminal[0], f"{ord(terminal[0]):02x}"):
                    if (description := folder / subfolder / terminal).is_file():
                        self.copy(description)

    def add_folder(self, path: str, mode: int) -> None:
        """Make an empty folder at `path`."""
        self._folders[path] = mode

    def add_link(self, path: str, target: str) -> None:
        """Put a symbolic link at `path`, unless the layer has a file there."""
        self._links[path] = target

    def build_tar(self) -> bytes:
        """Return the layer as a tar archive whose entries are sorted, belong to root and have no times."""
        buffer = io.BytesIO()
        folders = dict(self._folders)
        for path in (*self._files, *self._links):
            for parent in Path(path).parents:
                if str(parent) != ".":
                    folders.setdefault(str(parent), 0o755)
        with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
            for folder in sorted(folders):
                entry = tarfile.TarInfo(folder)
                entry.type, entry.mode = tarfile.DIRTYPE, folders[folder]
                tar.addfile(entry)
            for path, (mode, content) in sorted(self._files.items()):
                entry = tarfile.TarInfo(path)
                entry.mode, entry.size = mode, len(content)
                tar.addfile(entry, io.BytesIO(content))
            for path, target in sorted(self._links.items()):
                if path not in self._files:
                    entry = tarfile.TarInfo(path)
                    entry.type, entry.linkname = tarfile.SYMTYPE, target
                    tar.addfile(entry)
        return buffer.getvalue()

    def digest(self) -> str:
        """Return the SHA-256 hash of the content in hexadecimal."""
        return hashlib.sha256(self.build_tar()).hexdigest()


def build_busybox_layer() -> BaseImageLayer | None:
    """Return a layer with busybox and a link for each of its programs, or None on a machine without busybox."""
    path = shutil.which("busybox")
    if path is None:
        return None
    program = Path(path).resolve()
    applets = read_program_output(program, "--list").split()
    if not {"sh", "wget", "httpd", "sleep"} <= set(applets):
        return None
    layer = BaseImageLayer()
    layer.copy(program, "bin/busybox")
    for name in applets:
        if name != "busybox":
            layer.add_link(f"bin/{name}", "busybox")
    if "nohup" not in applets:
        layer.add("bin/nohup", NOHUP.encode(), 0o755)
    for library in list_shared_libraries([program]):
        layer.copy(library)
    return layer


def build_host_tools_layer() -> BaseImageLayer | None:
    """Return a layer with the machine's shell, tools, Python and their libraries, or None without a shell."""
    tools = {name: Path(path).resolve() for name in TOOLS if (path := shutil.which(name))}
    if "sh" not in tools:
        return None
    python = find_python_interpreter()
    standard = Path(sysconfig.get_path("stdlib", vars={"installed_base": sys.base_prefix})).resolve()
    layer = BaseImageLayer()
    layer.copy_programs(tools)
    layer.copy(python)
    layer.add_link("bin/python3", str(python))
    modules = list(_list_stdlib_files(standard))
    for module in modules:
        layer.copy(module)
    loaded = [python, *tools.values(), *(module for module in modules if ".so" in module.suffixes)]
    layer.copy_libraries(list_shared_libraries(loaded))
    prefixes = (Path(sys.base_prefix), Path(sys.base_prefix).resolve())
    layer.copy_terminals([*TERMINFO_FOLDERS, *(prefix / "share/terminfo" for prefix in prefixes)])
    for name in ("httpd", "wget"):
        layer.add(f"bin/{name}", b"#!/bin/python3 -IS\n" + (STAND_INS / f"{name}.py").read_bytes(), 0o755)
    return layer


def find_python_interpreter() -> Path:
    """Return the file of the interpreter on which the site runs."""
    # A virtual environment may have a copy of the interpreter, which would not find its standard library.
    installed = Path(sys.base_prefix, "bin", f"python{sysconfig.get_python_version()}")
    return (installed if installed.exists() else Path(sys.executable)).resolve()


def list_shared_libraries(programs: Iterable[Path]) -> list[Path]:
    """Return the shared libraries and the loader that the programs need. Static programs need none."""
    ldd = shutil.which("ldd")
    if ldd is None:
        return []
    # One call for each program, so that the time limit holds for a hundred of them as it does for one.
    ldd_output = "".join(read_program_output(ldd, program) for program in programs)
    paths = re.findall(r"(?:=>\s+)?(/\S+)\s+\(0x", ldd_output)
    return [Path(path) for path in sorted(set(paths))]


def read_program_output(program: str | Path, *arguments: str | Path) -> str:
    """Return what a program of this machine prints. If it is late, the ExecutorError lets the node try again."""
    try:
        return subprocess.run(
            [program, *arguments],
            capture_output=True,
            text=True,
            timeout=NUMBERS.docker_timeout_s,
            check=False,
        ).stdout
    except subprocess.TimeoutExpired:
        raise build_unreachable_error(
            f"the machine is too busy to build its helper image: {Path(program).name} did not answer "
            f"within {NUMBERS.docker_timeout_s:g} s"
        ) from None


def _list_stdlib_files(folder: Path) -> Iterator[Path]:
    for entry in sorted(folder.iterdir()):
        if entry.is_dir() and entry.name not in SKIPPED and not entry.name.startswith("config-"):
            yield from _list_stdlib_files(entry)
        elif entry.is_file() and (entry.suffix == ".py" or ".so" in entry.suffixes):
            yield entry
