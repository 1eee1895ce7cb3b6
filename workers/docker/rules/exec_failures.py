"""Explains why a program could not be executed. The kernel says "No such file" also for a file that is there."""

import posixpath
import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from capabilities.rules.variables import parse_variables
from workers.docker.job_init.program import DEFAULT_PATH, ELF_MAGIC
from workers.docker.rules.documents import Container

HEAD_BYTES: Final = 256  # the kernel reads no more of a script's first line
PATH_FOLDERS_MAX: Final = 32
ELF_MACHINES: Final = {3: "x86", 21: "ppc64", 22: "s390x", 40: "arm", 62: "amd64", 183: "arm64", 243: "riscv"}
SHELL_BUILTINS: Final = frozenset({"cd", "source", ".", "export", "exec", "set", "for", "if", "while"})
WINDOWS_LINE_ENDINGS: Final = (
    "the script has Windows line endings (CRLF): save it with LF, or run dos2unix on it"
)
_EXEC_FAILED: Final = re.compile(r"exec (?P<program>.+) failed: (?P<error>[^:]+)$")
_ENV_FAILED: Final = re.compile(r"(?:/usr)?(?:/bin/)?env: ")


@dataclass(frozen=True, slots=True)
class FileHead:
    """The permissions and the first bytes of a file in a container."""

    mode: int
    content: bytes = b""
    is_folder: bool = False

    @property
    def has_crlf_shebang(self) -> bool:
        """Whether it is a script whose interpreter's name ends with a carriage return."""
        return self.content.startswith(b"#!") and self.content.partition(b"\n")[0].endswith(b"\r")


# Takes a path that may be relative to the working directory, and returns None if nothing is there.
ReadHead = Callable[[str], FileHead | None]


def explain_exec_failure(message: str, document: Container, read_head: ReadHead) -> str:
    """Return the cause behind an init's message "exec PROGRAM failed: ERROR", or an empty text if it is unknown."""
    failure = _EXEC_FAILED.search(message)
    if failure is None:
        return ""
    program, error = failure["program"], failure["error"]
    is_not_found = error.startswith("No such file")
    file = _find_program(program, document, read_head)
    if file is None:
        return _explain_missing_program(program, document, read_head) if is_not_found else ""
    if file.is_folder:
        return "it is a folder"
    if not file.mode & 0o111:
        return "the file is not executable: run chmod +x on it, or put its interpreter before it, such as sh or python"
    if file.has_crlf_shebang:
        return WINDOWS_LINE_ENDINGS
    if file.content.startswith(b"#!") and is_not_found:
        interpreter = next(iter(file.content[2:].partition(b"\n")[0].decode(errors="replace").split()), "")
        if interpreter and read_head(interpreter) is None:
            return f"the script's first line names the interpreter {interpreter!r}, which the image does not have"
    if file.content.startswith(ELF_MAGIC):
        if is_not_found:
            return "the program is there, but the image lacks its loader: it was built for another C library"
        if error.startswith("Exec format"):
            machine = ELF_MACHINES.get(int.from_bytes(file.content[18:20], "little"), "an unknown processor")
            return f"the program was built for {machine}, and this machine cannot run it"
    return ""


def is_env_failure_from_crlf(last_error: str, program: str, document: Container, read_head: ReadHead) -> bool:
    """Say whether `#!/usr/bin/env NAME` has failed on a carriage return. Then `env` reports it, and not the init."""
    if not (program and _ENV_FAILED.match(last_error)):
        return False
    file = _find_program(program, document, read_head)
    return file is not None and file.has_crlf_shebang


def _find_program(program: str, document: Container, read_head: ReadHead) -> FileHead | None:
    if "/" in program:
        return read_head(program)
    environment = parse_variables(document["Config"].get("Env") or ())
    folders = environment.get("PATH", DEFAULT_PATH.decode()).split(":")[:PATH_FOLDERS_MAX]
    return next(filter(None, (read_head(posixpath.join(folder, program)) for folder in folders)), None)


def _explain_missing_program(program: str, document: Container, read_head: ReadHead) -> str:
    if re.search(r"[\s&|;<>]", program):
        return f"the whole text was taken as the name of a program: write sh -c {shlex.quote(program)}"
    if program in SHELL_BUILTINS:
        return f"only a shell knows {program}: write sh -c 'COMMAND'"
    if re.match(r"\w+=", program):
        return "only a shell sets a variable before a command: use --env"
    if "/" in program:
        if program.startswith("/"):
            return "the container has no such file"
        return f"the working directory {document['Config'].get('WorkingDir') or '/'} has no such file"
    if read_head(program) is not None:
        return f"it is in the working directory, which is not in PATH: write ./{program}"
    return "the image has no such program in its PATH"
