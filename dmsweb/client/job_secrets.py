"""`run --secret NAME`: gives a job a variable of this computer as a secret."""

import base64
import io
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

lazy from dotenv.main import resolve_variables
lazy from dotenv.parser import parse_stream

from capabilities.rules.variables import drop_variables
from deployments.compose.file_names import DOTENV
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import SingleTask
from node.machines.rules.executors import get_abilities

_VARIABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,79}")


def read_secret_values(names: Iterable[str], project: Path | str | None) -> dict[str, str]:
    """Return each value from the environment, or else from the `.env` in `project`. Raises InvalidArgument.

    Without a project on this computer, the `.env` is that of the working directory.
    """
    dotenv = (project if isinstance(project, Path) else Path()) / DOTENV
    values = {}
    for name in names:
        if not _VARIABLE_NAME.fullmatch(name):  # it is not repeated, because it may be the value
            raise InvalidArgument(
                "--secret takes only the name of a variable, such as HF_TOKEN; export its value, or put it into .env"
            )
        values[name] = os.environ.get(name) or _read_dotenv_value(dotenv, name)
        if not values[name]:
            raise InvalidArgument(
                f"--secret {name}: it has no value in your shell or in {dotenv}; "
                f"for a secret that the site has, write -e '{name}=${{secret:{name}}}'"
            )
    return values


def _read_dotenv_value(path: Path, name: str) -> str:
    """Return what `load_dotenv()` would give a script. No error quotes the file, whose text is secret."""
    if not path.is_file():  # a folder of this name is a virtual environment
        return ""
    try:
        text = path.read_text(encoding="utf-8-sig")
    except OSError as error:
        raise InvalidArgument(f"--secret {name}: {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise InvalidArgument(f"--secret {name}: {path} is no UTF-8 text; save it as that") from None
    bindings = list(parse_stream(io.StringIO(text)))
    assignments = [(binding.key, binding.value) for binding in bindings if binding.key]
    if value := resolve_variables(assignments, override=False).get(name):
        return value
    # The library skips such lines, and one of them may have been meant for this variable.
    if invalid := next((binding.original for binding in bindings if binding.error), None):
        line = invalid.line + invalid.string.removesuffix(invalid.string.lstrip()).count("\n")
        raise InvalidArgument(
            f"--secret {name}: it has no value in {path}, whose line {line} is not NAME=VALUE"
        )
    return ""


def add_secrets(session: SiteSession, task: SingleTask, values: Mapping[str, str]) -> SingleTask:
    """Store the values on the site, and return the task with a variable for each. No other work sees a change."""
    if values and not get_abilities(task.executor).uses_container_images:
        raise InvalidArgument("--secret needs a container: a sandbox gets no secrets")
    references = [
        f"{name}=${{secret:{_store_value(session, name, value)}}}" for name, value in values.items()
    ]
    # `--env-file .env` has the same variable as plain text.
    others = drop_variables(task.environment, values)
    return replace(task, environment=[*others, *references])


def _store_value(session: SiteSession, name: str, value: str) -> str:
    """Return the name under which the site has the value."""
    encoded = base64.b64encode(os.fsencode(value)).decode()
    request = {"Name": f"run.{name}", "SecretBase64": encoded, "Numbered": True}
    return session.call("/dms/node/deployment/secret/set", request)["Name"]
