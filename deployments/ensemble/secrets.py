"""The secrets that a workload names, and their values in its place.

An execution names secrets in `secret_environment` (`KEY=..${secret:NAME}..`), in `files`, in `registry_login` and
in its `build`. This is the form in which an ensemble is stored and travels. Only the node that starts the container
fills in the values.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.members.build import SECRETS, secrets_in
from deployments.ensemble.members.container import BUILD, FILES
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.text.placeholders import SECRET, unescape

VARIABLES: Final = "secret_environment"
LOGIN: Final = "registry_login"
MEMBER: Final = "secret"
# As with Docker's own secrets: every user of the container can read the file, and nobody outside.
FILE_MODE: Final = "0444"
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}")


def named_in(params: Mapping[str, Any]) -> set[str]:
    """Return the names of all secrets that an execution needs."""
    named = (*_files(params), *secrets_in(params))
    return texts_in(params) | {str(one[MEMBER]) for one in named if one.get(MEMBER)}


def secrets_of(spec: AllocationSpec) -> set[str]:
    """Return the names of all secrets that an allocation needs."""
    return named_in(spec.execution.params) | {key.secret for key in spec.keys if key.secret}


def names_in(ensemble: Ensemble) -> set[str]:
    """Return the names of all secrets that an ensemble needs."""
    return {name for spec in ensemble.allocations.values() for name in secrets_of(spec)}


def texts_in(params: Mapping[str, Any]) -> set[str]:
    """Return the names of the secrets that an execution needs as text."""
    found = {name for item in params.get(VARIABLES) or () for name in SECRET.findall(str(item))}
    login = params.get(LOGIN)
    return found | ({str(login[MEMBER])} if isinstance(login, Mapping) and login.get(MEMBER) else set())


def variables_with(params: Mapping[str, Any], given: Sequence[str]) -> dict[str, list[str]]:
    """Return the plain variables and those with secrets. The given ones take the place of the execution's."""
    names = {one.partition("=")[0] for one in given}
    found = {
        key: [one for one in params.get(key) or () if one.partition("=")[0] not in names]
        for key in ("environment", VARIABLES)
    }
    for one in given:
        if SECRET.search(one):
            found[VARIABLES].append(one)
        else:
            found["environment"].append(unescape(one))
    return found


def filled(params: Mapping[str, Any], values: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the execution with the values in the places of the names. Raise Refusal for a value that is no text."""
    done = {key: value for key, value in params.items() if key != VARIABLES}
    given = dict(_variable(str(item), values) for item in params.get(VARIABLES) or ())
    if given:
        plain = [str(item) for item in params.get("environment") or ()]
        kept = [item for item in plain if item.partition("=")[0] not in given]
        done["environment"] = [*kept, *(f"{name}={value}" for name, value in given.items())]
    if any(True for _ in _files(params)):
        done[FILES] = [_file(file, values) if file.get(MEMBER) else file for file in params[FILES]]
    if of_build := secrets_in(params):
        done[BUILD] = {**params[BUILD], SECRETS: [_of_build(one, values) for one in of_build]}
    login = params.get(LOGIN)
    if isinstance(login, Mapping) and (name := login.get(MEMBER)):
        username, password = login.get("username"), text_of(str(name), values[str(name)])
        if not username:
            username, _, password = password.partition(":")
        # Which registry gets it stays as it is.
        others = {key: value for key, value in login.items() if key != MEMBER}
        done[LOGIN] = others | {"username": username, "password": password}
    return done


def build_values(params: Mapping[str, Any]) -> dict[str, bytes]:
    """Return the secrets of a build by their ids, from an execution that is `filled`."""
    return {
        one["id"]: base64.b64decode(one["base64"]) if one.get(MEMBER) else one["content"].encode()
        for one in secrets_in(params)
    }


def _of_build(secret: Mapping[str, str], values: Mapping[str, bytes]) -> Mapping[str, str]:
    """Return a secret of a build with its value. Its name stays, because the name of the image depends on it."""
    name = secret.get(MEMBER)
    return {**secret, "base64": base64.b64encode(values[name]).decode()} if name else secret


def text_of(name: str, value: bytes) -> str:
    """Return a value as the text of a variable. Raise Refusal if it is none."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise Refusal(
            "secret_no_text",
            f"the secret {name} is no text, so it cannot be the value of a variable",
            status=422,
            hint=f"put it into a file: `files: [{{path: /run/secrets/{name.rpartition('/')[2]}, secret: {name}}}]`",
        )
    return text


def _files(params: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    files = params.get(FILES)
    return (file for file in files if file.get(MEMBER)) if isinstance(files, list) else iter(())


def _variable(item: str, values: Mapping[str, bytes]) -> tuple[str, str]:
    name, _, template = item.partition("=")
    # Unescape only what the ensemble says, and not the values.
    pieces = SECRET.split(template)
    plain = [unescape(piece) for piece in pieces[::2]]
    secret = [text_of(one, values[one]) for one in pieces[1::2]]
    return name, "".join(piece for pair in zip(plain, [*secret, ""], strict=True) for piece in pair)


def _file(file: Mapping[str, Any], values: Mapping[str, bytes]) -> dict[str, Any]:
    data = base64.b64encode(values[str(file[MEMBER])]).decode()
    owner = {key: file[key] for key in ("uid", "gid") if key in file}
    return {"path": file["path"], "base64": data, "mode": file.get("mode") or FILE_MODE, **owner}
