"""Runs a notebook with papermill, which saves a copy with the outputs after each cell."""

import posixpath
from collections.abc import Sequence
from typing import Final

NOTEBOOK_SUFFIX: Final = ".ipynb"
RUNNER: Final = "papermill"
# The kernel is the job's own Python, whichever one the notebook was saved with.
_OPTIONS: Final = ("--kernel=python3", "--language=python", "--stdout-file=-", "--stderr-file=/dev/stderr")


def is_notebook(path: str) -> bool:
    """Say whether a path names a notebook."""
    return path.lower().endswith(NOTEBOOK_SUFFIX)


def derive_output_path(notebook: str) -> str:
    """Return the path of the copy with the outputs."""
    return f"{notebook[: -len(NOTEBOOK_SUFFIX)]}.out{NOTEBOOK_SUFFIX}"


def expand_notebook_command(words: Sequence[str]) -> list[str]:
    """Return the command that runs the notebook in the first word, and any other command as it is."""
    if not (words and is_notebook(words[0])):
        return list(words)
    notebook, *arguments = words
    notebook = notebook if notebook.startswith("./-") else posixpath.normpath(notebook)
    folder = posixpath.dirname(notebook)
    in_own_folder = [f"--cwd={folder}"] if folder else []  # as in Jupyter
    return [RUNNER, notebook, derive_output_path(notebook), *_OPTIONS, *in_own_folder, *arguments]


def list_runner_packages(command: Sequence[str]) -> tuple[str, ...]:
    """Return the packages that a command needs besides those of its project."""
    return (RUNNER, "ipykernel") if command and command[0] == RUNNER else ()
