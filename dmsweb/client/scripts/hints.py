"""Explains the usual first failures of a script."""

import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from deployments.scripts.dependencies import REQUIREMENTS, Project, Tool

_MISSING_MODULE: Final = re.compile(r"No module named '?([A-Za-z_]\w*)('|$)", re.MULTILINE)
# Packages whose names differ from those of their modules. The module's name may belong to a stranger's package.
PACKAGES: Final = {
    "Crypto": "pycryptodome",
    "PIL": "pillow",
    "attr": "attrs",
    "bs4": "beautifulsoup4",
    "cv2": "opencv-python",
    "dateutil": "python-dateutil",
    "dotenv": "python-dotenv",
    "faiss": "faiss-cpu",
    "fitz": "pymupdf",
    "git": "gitpython",
    "hydra": "hydra-core",
    "pkg_resources": "setuptools<81",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "yaml": "pyyaml",
}
OWN_OPTIONS: Final = ("--gpu", "--results", "--secret", "--on", "--detach", "--with")


def explain_missing_module(output: str, project: Project, uploaded: Path) -> str:
    """Return what to write where, if a job's last output names a missing module; else an empty text."""
    missing = _MISSING_MODULE.findall(output)
    if not missing:
        return ""
    module = missing[-1][0]
    if project.is_personal and _has_module(project.folder, module):
        return (
            f"only the script travels from {project.folder}; move it and {module} into a folder of their own"
        )
    for folder in project.tree.list_candidate_folders(project.folder)[1:]:
        if _has_module(folder, module):
            if folder.is_relative_to(uploaded):
                return ""
            return f"{module} lies above the project {uploaded}; add --upload {shlex.quote(str(folder))}"
    if _has_module(project.folder, module):
        return ""
    package = PACKAGES.get(module, module)
    return f"{_describe_addition(package, project)}, or try it with --with {shlex.quote(package)}"


def _has_module(folder: Path, module: str) -> bool:
    return any(next(folder.glob(pattern), None) for pattern in (f"{module}.py", f"{module}/*.py"))


def _describe_addition(package: str, project: Project) -> str:
    dependencies, quoted = project.dependencies, shlex.quote(package)
    if project.is_personal and dependencies is None:
        return f"name the package in the script with uv add --script SCRIPT {quoted}"
    if dependencies is None:
        return f"write the line {package} into {project.folder / REQUIREMENTS}"
    file = project.folder / dependencies.file
    return {
        Tool.SCRIPT: f'add "{package}" to the dependencies at the top of {file}',
        Tool.UV: f"run uv add {quoted} in {project.folder}",
        Tool.POETRY: f"run poetry add {quoted} in {project.folder}",
        Tool.PIP: f"add the line {package} to {file}",
    }.get(dependencies.tool, f"add {package} to {file}")


def explain_misplaced_option(arguments: Sequence[str]) -> str:
    """Return a hint if a failed script has got an option that was probably meant for `run`; else an empty text."""
    names = [argument.partition("=")[0] for argument in arguments]
    option = next((name for name in names if name in OWN_OPTIONS), None)
    return (
        f"{option} went to the script; if it was meant for run, write it before the script" if option else ""
    )
