"""The parameters of a run, from its command and its variables, and those that differ between runs."""

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from capabilities.audit.rules import CREDENTIALS
from capabilities.rules.variables import parse_variables
from deployments.arrays.rules.tasks import COUNT, INDEX
from deployments.comparisons.rules.goals import split_name_words
from deployments.ensemble.job_defaults import UNBUFFERED
from deployments.ensemble.redaction import HIDDEN
from deployments.ensemble.workload.model import Workload
from deployments.formats.input_report import REPORT_VARIABLE
from deployments.scripts.local_path import LOCAL_PATH_VARIABLE

OPTION: Final = re.compile(r"--?([A-Za-z][\w.-]*)(?:=(.*))?", re.DOTALL)
# Hydra and Ultralytics take `lr=0.1`.
ASSIGNMENT: Final = re.compile(r"\+{0,2}([A-Za-z_][\w./@-]*)=(.*)", re.DOTALL)
SHELLS: Final = frozenset({"sh", "bash"})
FLAG_VALUE: Final = "true"
SITE_VARIABLES: Final = frozenset({INDEX, COUNT, UNBUFFERED, LOCAL_PATH_VARIABLE, REPORT_VARIABLE})
# Only the last word of a name counts for these, because max_tokens and pad_token_id are no secrets.
SECRET_ENDINGS: Final = ("token", "key", "pass", "pwd", "auth", "credential", "credentials")
SECRET_PARTS: Final = ("secret", "password", "passwd", "passphrase")


def list_parameters(workload: Workload) -> dict[str, str]:
    """Return the variables, the options by their names without dashes, the other arguments, and the image."""
    variables = parse_variables(workload.environment)
    parameters = {name: value for name, value in variables.items() if name not in SITE_VARIABLES}
    for name, value in _iter_arguments(_unwrap_shell([*workload.entrypoint, *workload.cmd])):
        parameters[name] = f"{parameters[name]} {value}" if name in parameters else value
    if workload.image:
        parameters.setdefault("image", workload.image)
    return parameters


def _unwrap_shell(words: list[str]) -> list[str]:
    """Return the words of `sh -c SCRIPT`, as if the script were the command."""
    if len(words) > 2 and posixpath.basename(words[0]) in SHELLS and words[1] == "-c":
        with suppress(ValueError):  # an open quote
            return [*shlex.split(words[2]), *words[3:]]
    return words


def _iter_arguments(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield names and values. Only the program knows how many values an option takes, so it gets all that follow."""
    groups: list[tuple[str, list[str]]] = []
    takes_values, position = False, 0
    for word in words:
        if match := OPTION.fullmatch(word) or ASSIGNMENT.fullmatch(word):
            takes_values = match[2] is None
            groups.append((match[1], [] if takes_values else [match[2]]))
        elif takes_values:
            groups[-1][1].append(word)
        else:
            groups.append((f"argument {position}" if position else "program", [word]))
            position += 1
    return ((name, " ".join(values) if values else FLAG_VALUE) for name, values in groups)


def _hide_secret(name: str, value: str) -> str:
    last_word = "".join(split_name_words(name)[-1:])
    if last_word.endswith(SECRET_ENDINGS) or any(part in name.lower() for part in SECRET_PARTS):
        return HIDDEN
    return CREDENTIALS.sub(rf"\1:{HIDDEN}@", value)


def keep_differences(parameters_by_run: Mapping[str, Mapping[str, str]]) -> dict[str, dict[str, str]]:
    """Return for each run those of its parameters that are not the same in all runs.

    A table gets passed on, so a value is hidden if its name is that of a secret, even where it was given as plain text.
    That comes last, because a name such as `label_key` may still be all that tells the runs apart.
    """
    first, *others = parameters_by_run.values() or [{}]
    common = {name for name, value in first.items() if all(other.get(name) == value for other in others)}
    return {
        run: {name: _hide_secret(name, value) for name, value in parameters.items() if name not in common}
        for run, parameters in parameters_by_run.items()
    }


def drop_repeated_parameters(
    parameters_by_run: Mapping[str, Mapping[str, str]], array_tasks: Collection[str]
) -> dict[str, dict[str, str]]:
    """Return the parameters without those that only repeat another, as `--lr '{RATE}'` does in a sweep.

    A parameter stays if a run has it that is not among `array_tasks`, because there equal values are a coincidence.
    """
    names = list_parameter_names(parameters_by_run)
    for name in names[::-1]:
        values = {
            run: parameters[name] for run, parameters in parameters_by_run.items() if name in parameters
        }
        is_repeated = any(
            all(parameters_by_run[run].get(other) == value for run, value in values.items())
            for other in names
            if other != name
        )
        if is_repeated and all(run in array_tasks for run in values):
            names.remove(name)
    return {
        run: {name: parameters[name] for name in names if name in parameters}
        for run, parameters in parameters_by_run.items()
    }


def list_parameter_names(parameters_by_run: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return each name once, in the order of the runs."""
    return list(dict.fromkeys(name for parameters in parameters_by_run.values() for name in parameters))


def format_parameters(parameters: Mapping[str, str]) -> str:
    """Return parameters as one line, such as `lr=0.01 epochs=3`."""
    return " ".join(f"{name}={' '.join(value.split())}" for name, value in parameters.items())
