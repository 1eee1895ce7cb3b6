"""The secrets that a workload names, and their values in its place.

An execution names secrets in `secret_environment` (`KEY=..${secret:NAME}..`), in `files`, in `registry_login` and
in its `build`. This is the form in which an ensemble is stored and travels. Only the node that starts the container
fills in the values.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.text.placeholders import SECRET, unescape
from deployments.spec.ensemble.workload.files import File
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import RegistryLogin

VARIABLES: Final = "secret_environment"
LOGIN: Final = "registry_login"
MEMBER: Final = "secret"
# As with Docker's own secrets: every user of the container can read the file, and nobody outside.
FILE_MODE: Final = "0444"
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}")


def named_in(workload: Workload) -> set[str]:
    """Return the names of all secrets that an execution needs."""
    of_files = {file.secret for file in workload.files} | {one.secret for one in workload.build_secrets}
    return texts_in(workload) | of_files - {""}


def secrets_of(spec: AllocationSpec) -> set[str]:
    """Return the names of all secrets that an allocation needs."""
    return named_in(spec.workload) | {key.secret for key in spec.keys if key.secret}


def names_in(ensemble: Ensemble) -> set[str]:
    """Return the names of all secrets that an ensemble needs."""
    return {name for spec in ensemble.allocations.values() for name in secrets_of(spec)}


def texts_in(workload: Workload) -> set[str]:
    """Return the names of the secrets that an execution needs as text."""
    names = {name for item in workload.secret_environment for name in SECRET.findall(item)}
    login = workload.registry_login
    return names | ({login.secret} if login and login.secret else set())


def with_variables(workload: Workload, given: Sequence[str]) -> Workload:
    """Return the workload with further variables, which may name secrets. They take the place of its own."""
    names = {entry.partition("=")[0] for entry in given}

    def staying(entries: Sequence[str]) -> Iterator[str]:
        return (entry for entry in entries if entry.partition("=")[0] not in names)

    plain = (unescape(entry) for entry in given if not SECRET.search(entry))
    return replace(
        workload,
        environment=(*staying(workload.environment), *plain),
        secret_environment=(*staying(workload.secret_environment), *filter(SECRET.search, given)),
    )


def filled(workload: Workload, values: Mapping[str, bytes]) -> Workload:
    """Return the workload with the values in the places of the names. Raise Refusal for a value that is no text."""
    given = dict(_variable(item, values) for item in workload.secret_environment)
    kept = (item for item in workload.environment if item.partition("=")[0] not in given)
    # The name of a build's secret stays, because the name of the image depends on it.
    of_build = (
        replace(one, base64=_encoded(values[one.secret])) if one.secret else one
        for one in workload.build_secrets
    )
    return replace(
        workload,
        environment=(*kept, *(f"{name}={value}" for name, value in given.items())),
        secret_environment=(),
        files=tuple(_file(file, values) if file.secret else file for file in workload.files),
        build=workload.build and replace(workload.build, secrets=tuple(of_build)),
        registry_login=workload.registry_login and filled_login(workload.registry_login, values),
    )


def filled_login(login: RegistryLogin, values: Mapping[str, bytes]) -> RegistryLogin:
    """Return a login with the value of its secret as the password."""
    if not login.secret:
        return login
    username, password = login.username, text_of(login.secret, values[login.secret])
    if not username:
        username, _, password = password.partition(":")
    return replace(login, secret="", username=username, password=password)


def build_values(workload: Workload) -> dict[str, bytes]:
    """Return the secrets of a build by their ids, from a workload that is `filled`."""
    return {
        one.id: base64.b64decode(one.base64) if one.secret else (one.content or "").encode()
        for one in workload.build_secrets
    }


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


def _variable(item: str, values: Mapping[str, bytes]) -> tuple[str, str]:
    name, _, template = item.partition("=")
    # Unescape only what the ensemble says, and not the values.
    pieces = SECRET.split(template)
    plain = [unescape(piece) for piece in pieces[::2]]
    secret = [text_of(one, values[one]) for one in pieces[1::2]]
    return name, "".join(piece for pair in zip(plain, [*secret, ""], strict=True) for piece in pair)


def _file(file: File, values: Mapping[str, bytes]) -> File:
    return replace(file, secret="", base64=_encoded(values[file.secret]), mode=file.mode or FILE_MODE)


def _encoded(value: bytes) -> str:
    return base64.b64encode(value).decode()
