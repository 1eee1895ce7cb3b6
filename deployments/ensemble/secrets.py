"""The secrets that a workload names, their values in its place, and whether an ensemble has private data.

An execution names secrets in `secret_environment` (`KEY=..${secret:NAME}..`), in `files`, in `registry_login` and
in its `build`. This is the form in which an ensemble is stored and travels. Only the node that starts the container
fills in the values.
"""

import base64
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from capabilities.rules.refusal import Refusal
from capabilities.rules.variables import drop_variables, parse_variables
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.text.placeholders import SECRET, unescape_placeholders
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import RegistryLogin

VARIABLES: Final = "secret_environment"
LOGIN: Final = "registry_login"
REFERENCE_FIELD: Final = "secret"
# As with Docker's own secrets: every user of the container can read the file, and nobody outside.
FILE_MODE: Final = "0444"
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}")


# Passwords from a compose file's `.env` arrive as plain variables and arguments, and are known only by their looks.
_CREDENTIAL_NAME: Final = re.compile("pass|pwd|secret|token|key|credential|auth", re.IGNORECASE)
# An option or an assignment, such as `--requirepass x` or `PGPASSWORD=x`.
_CREDENTIAL_ARGUMENT: Final = re.compile(
    rf"(?<![\w-])(?=[\w-]*?(?:{_CREDENTIAL_NAME.pattern}))(?:-[\w-]+[= ]|[\w-]+=)\S", re.IGNORECASE
)
_URL_WITH_LOGIN: Final = re.compile(r"://[^\s/@]+@")


def list_workload_secrets(workload: Workload) -> set[str]:
    """Return the names of all secrets that an execution needs."""
    of_files = {file.secret for file in workload.files} | {
        build_secret.secret for build_secret in workload.build_secrets
    }
    return list_text_secrets(workload) | of_files - {""}


def list_allocation_secrets(spec: AllocationSpec) -> set[str]:
    """Return the names of all secrets that an allocation needs."""
    return list_workload_secrets(spec.workload) | {key.secret for key in spec.keys if key.secret}


def list_ensemble_secrets(ensemble: Ensemble) -> set[str]:
    """Return the names of all secrets that an ensemble needs."""
    return {name for spec in ensemble.allocations.values() for name in list_allocation_secrets(spec)}


def list_text_secrets(workload: Workload) -> set[str]:
    """Return the names of the secrets that an execution needs as text."""
    names = {name for item in workload.secret_environment for name in SECRET.findall(item)}
    login = workload.registry_login
    return names | ({login.secret} if login and login.secret else set())


def override_variables(workload: Workload, overrides: Sequence[str]) -> Workload:
    """Return the workload with further variables, which may name secrets. They take the place of its own."""
    names = parse_variables(overrides).keys()
    plain = (unescape_placeholders(entry) for entry in overrides if not SECRET.search(entry))
    return replace(
        workload,
        environment=(*drop_variables(workload.environment, names), *plain),
        secret_environment=(
            *drop_variables(workload.secret_environment, names),
            *filter(SECRET.search, overrides),
        ),
    )


def inject_secrets(workload: Workload, values: Mapping[str, bytes]) -> Workload:
    """Return the workload with the values in the places of the names. Raise Refusal for a value that is no text."""
    variables = dict(_resolve_variable(item, values) for item in workload.secret_environment)
    kept = drop_variables(workload.environment, variables)
    # The name of a build's secret stays, because the name of the image depends on it.
    build_secrets = (
        replace(build_secret, base64=_encode_base64(values[build_secret.secret]))
        if build_secret.secret
        else build_secret
        for build_secret in workload.build_secrets
    )
    return replace(
        workload,
        environment=(*kept, *(f"{name}={value}" for name, value in variables.items())),
        secret_environment=(),
        files=tuple(_inject_file_secret(file, values) if file.secret else file for file in workload.files),
        build=workload.build and replace(workload.build, secrets=tuple(build_secrets)),
        registry_login=workload.registry_login and inject_login_secret(workload.registry_login, values),
    )


def inject_login_secret(login: RegistryLogin, values: Mapping[str, bytes]) -> RegistryLogin:
    """Return a login with the value of its secret as the password."""
    if not login.secret:
        return login
    username, password = login.username, decode_secret_text(login.secret, values[login.secret])
    if not username:
        username, _, password = password.partition(":")
    return replace(login, secret="", username=username, password=password)


def decode_build_secrets(workload: Workload) -> dict[str, bytes]:
    """Return the secrets of a build by their ids, from a workload that is `filled`."""
    return {
        build_secret.id: base64.b64decode(build_secret.base64)
        if build_secret.secret
        else (build_secret.content or "").encode()
        for build_secret in workload.build_secrets
    }


def decode_secret_text(name: str, value: bytes) -> str:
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


def _resolve_variable(item: str, values: Mapping[str, bytes]) -> tuple[str, str]:
    name, _, template = item.partition("=")
    # Unescape only what the ensemble says, and not the values.
    pieces = SECRET.split(template)
    plain = [unescape_placeholders(piece) for piece in pieces[::2]]
    secret = [decode_secret_text(secret_name, values[secret_name]) for secret_name in pieces[1::2]]
    return name, "".join(piece for pair in zip(plain, [*secret, ""], strict=True) for piece in pair)


def _inject_file_secret(file: FileSpec, values: Mapping[str, bytes]) -> FileSpec:
    return replace(file, secret="", base64=_encode_base64(values[file.secret]), mode=file.mode or FILE_MODE)


def _encode_base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


def has_private_data(ensemble: Ensemble) -> bool:
    """Return whether the ensemble has secrets, registry logins or files."""
    return any(_has_credentials(spec) or _has_files(spec) for spec in ensemble.allocations.values())


def _has_credentials(spec: AllocationSpec) -> bool:
    workload = spec.workload
    return bool(
        list_allocation_secrets(spec)
        or workload.registry_login
        or spec.keys
        or any(map(_is_credential_variable, workload.environment))
        or any(_URL_WITH_LOGIN.search(file.url) for file in workload.files)
        or _is_credential_command((*(workload.entrypoint or ()), *workload.cmd))
        or (spec.healthcheck and _is_credential_command(spec.healthcheck.exec))
    )


def _is_credential_command(words: Iterable[str]) -> bool:
    command = " ".join(words)
    return bool(_CREDENTIAL_ARGUMENT.search(command) or _URL_WITH_LOGIN.search(command))


def _is_credential_variable(entry: str) -> bool:
    name, _, value = entry.partition("=")
    return bool(value and (_CREDENTIAL_NAME.search(name) or _URL_WITH_LOGIN.search(value)))


def _has_files(spec: AllocationSpec) -> bool:
    workload = spec.workload
    return bool(
        any(not file.url for file in workload.files)
        or workload.build
        or workload.user_data
        or workload.mmds_message
        or workload.unnamed_volumes
        or spec.volumes
        or spec.provision
    )
