"""The job of the form in its folder. All its changes are kept, and without an image it runs as `run train.py` does."""

import posixpath
import re
import shlex
from collections.abc import Mapping
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.app_templates.rules import (
    DATASETS,
    FOLDER,
    IMAGE,
    Template,
    extract_template_values,
    render_template,
)
from deployments.ensemble.text.editing import dump_yaml_safe_json
from deployments.ensemble.text.placeholders import escape_placeholders
from deployments.scripts.chosen_folder import TOP, require_paths_in_job
from deployments.submission.uploaded_project import find_project_execution

COMMAND: Final = "command"
RESULTS: Final = "results"
_EXECUTION_LINE: Final = re.compile(r"^( +)execution:\n", re.MULTILINE)
_KEEP_LINE: Final = re.compile(rf"^ +keep_changes: {TOP}\r?\n", re.MULTILINE)
_PYTHON_LINE: Final = re.compile(r"^ +python: \{.*\}\r?\n", re.MULTILINE)


def render_job(owner: Identity, template: Template, values: Mapping[str, str]) -> str:
    """Return the ensemble for the fields of a job. Raise Refusal that names the field."""
    text, python_line = render_template(template, values), ""
    if not values.get(IMAGE, "named").strip():
        if not values.get(FOLDER):
            raise Refusal("invalid_value", "choose your folder, or name an image", field=FOLDER)
        try:
            execution = find_project_execution(owner, values[FOLDER], tuple(shlex.split(values[COMMAND])))
            places = [*shlex.split(values.get(RESULTS, "")), *_list_mounts(values)]
            require_paths_in_job(execution.command, places)
        except Refusal as refusal:
            field = COMMAND if refusal.code in ("no_script", "path_outside_project") else FOLDER
            raise Refusal("invalid_value", refusal.detail, hint=refusal.hint, field=field) from None
        text = render_template(
            template, {**values, IMAGE: execution.image, COMMAND: shlex.join(execution.command)}
        )
        python_line = f"python: {escape_placeholders(dump_yaml_safe_json(execution.python.document()))}"

    def add_lines(match: re.Match[str]) -> str:
        before = f"{match[1]}keep_changes: {TOP}\n" if _keeps_changes(values) else ""
        return before + match[0] + (f"{match[1]}  {python_line}\n" if python_line else "")

    return _EXECUTION_LINE.sub(add_lines, text, count=1)


def extract_job_values(template: Template, text: str) -> dict[str, str] | None:
    """Return the values with which `render_job` may have written this text."""
    rest, python_lines = _PYTHON_LINE.subn("", _KEEP_LINE.sub("", text))
    values = extract_template_values(template, rest)
    return values | {IMAGE: ""} if values and python_lines else values


def _list_mounts(values: Mapping[str, str]) -> list[str]:
    """Return the paths of its volumes and datasets."""
    mounts = (*shlex.split(values.get("volumes", "")), *shlex.split(values.get(DATASETS, "")))
    return [mount.split(":")[1] for mount in mounts if ":" in mount]


def _keeps_changes(values: Mapping[str, str]) -> bool:
    """Say whether it has a folder that neither a volume nor its results keep as a whole."""
    kept = [posixpath.join(TOP, path) for path in shlex.split(values.get(RESULTS, ""))]
    kept += _list_mounts(values)
    return bool(values.get(FOLDER)) and str(TOP) not in map(posixpath.normpath, kept)
