"""Copies the site's own Python interpreter into a folder from which it runs `program` in any image.

Python is the one program that every node has. The copy comes with its loader and its libraries, so it needs no file of
the image.
"""

import encodings
import logging
import py_compile
import subprocess
import sys
from pathlib import Path, PurePath
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.formats import input_report
from workers.docker.job_init import input_relay, program, stopping, stray_files
from workers.docker.runtime_folders import update_runtime_folder
from workers.images.base_files import find_python_interpreter, list_shared_libraries

logger = logging.getLogger(__name__)
# Neither has "python" in its name, so that `pkill python` in a job spares the first process.
LOADER, INTERPRETER = "bin/dms-init", "bin/interpreter"
PROGRAM: Final = "program.py"
LOADER_PREFIXES: Final = ("ld-", "ld64.", "ld.")
# The modules that an interpreter needs for its start, and that are not built into it.
ENCODINGS: Final = ("__init__.py", "aliases.py", "utf_8.py")


def build_command_line(folder: PurePath, marker: PurePath, stop_signal: int) -> list[str]:
    """Return the words before the command of a job, for a runtime in `folder`."""
    interpreter = [f"{folder}/{LOADER}", "--library-path", f"{folder}/lib", f"{folder}/{INTERPRETER}"]
    return [*interpreter, "-IBSXutf8", f"{folder}/{PROGRAM}", str(marker), str(stop_signal)]


def install_runtime(folder: Path) -> bool:
    """Bring the folder up to date, and return whether the program runs from it."""
    try:
        update_runtime_folder(folder, _list_runtime_files(), _complete_runtime)
    except (OSError, subprocess.SubprocessError) as error:
        logger.warning("jobs run without their first process, which does not work in %s: %s", folder, error)
        return False
    return True


def _list_runtime_files() -> dict[str, Path]:
    """Return the files of this machine by their paths in the runtime."""
    python = find_python_interpreter()
    files = {INTERPRETER: python}
    for module in (program, stopping, stray_files, input_relay, input_report):
        files[f"modules/{module.__name__.replace('.', '/')}.py"] = Path(str(module.__file__))
    for library in list_shared_libraries([python]):
        files[LOADER if library.name.startswith(LOADER_PREFIXES) else f"lib/{library.name}"] = library
    return files | {
        f"modules/encodings/{name}": Path(encodings.__file__).with_name(name) for name in ENCODINGS
    }


def _complete_runtime(folder: Path) -> None:
    """Compile the modules, replace the interpreter's search for its standard library, and try the program."""
    for source in list(folder.rglob("*.py")):  # each start would take twice as long with the sources
        py_compile.compile(str(source), f"{source}c", dfile=source.name, doraise=True)
        source.with_suffix(".pyc").chmod(0o644)
        source.unlink()
    texts = {f"{INTERPRETER}._pth": "../modules\n", PROGRAM: f"from {program.__name__} import main\nmain()\n"}
    for name, text in texts.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o644)
    command = [*build_command_line(folder, folder / PROGRAM, 0), sys.executable, "--version"]
    subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, timeout=NUMBERS.docker_timeout_s, check=True
    )
