"""The Python packages that uv installs in a job's container before its command starts."""

from dataclasses import dataclass
from typing import Final

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.records import Record, declare_field

PYTHON: Final = "python"
_FOLDER: Final = TextRule(r"/[^\0\n]*", "such as /work", "is no absolute path")
_FILE: Final = TextRule(
    r"([^/\0\n-][^\0\n]*\.(py|txt|in)|uv\.lock|pyproject\.toml|pylock(\.[^./\0\n]+)?\.toml)",
    "uv.lock, pylock.toml, pyproject.toml, requirements.txt, setup.py, or a script with a `# /// script` block",
    "is no dependency file of the project",
)
_NAME: Final = TextRule(r"[A-Za-z0-9][A-Za-z0-9._-]*", "letters, digits, dots and hyphens", "is no name")
_REQUIREMENT: Final = TextRule(r"[^\s-][^\0\r\n]*", "such as rich or torch==2.9.1", "is no requirement")


@dataclass(frozen=True, kw_only=True)
class PythonEnvironment(Record):
    """The file that names a project's packages, and the options for uv."""

    WHAT = "a Python environment"

    project: str = declare_field(
        field_types.text(_FOLDER), "the project's folder in the container; default: the working directory"
    )
    dependencies: str = declare_field(
        field_types.text(_FILE), f"the file that names the packages: {_FILE.hint}"
    )
    package: str = declare_field(field_types.text(_NAME), "the member of a uv workspace to install")
    extras: tuple[str, ...] = declare_field(field_types.validated_text_list(_NAME), "optional dependencies")
    groups: tuple[str, ...] = declare_field(
        field_types.validated_text_list(_NAME), "dependency groups besides the default ones"
    )
    additions: tuple[str, ...] = declare_field(
        field_types.validated_text_list(_REQUIREMENT), "further packages, such as rich>=14", key="with"
    )
