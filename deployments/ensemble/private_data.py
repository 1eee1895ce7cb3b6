"""Tells whether an ensemble gives the owner of its machine something to read that is not public."""

import re
from collections.abc import Iterable
from typing import Final

from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.secrets import list_allocation_secrets

# Passwords from a compose file's `.env` arrive as plain variables and arguments, and are known only by their looks.
_CREDENTIAL_NAME: Final = re.compile("pass|pwd|secret|token|key|credential|auth", re.IGNORECASE)
# An option or an assignment, such as `--requirepass x` or `PGPASSWORD=x`.
_CREDENTIAL_ARGUMENT: Final = re.compile(
    rf"(?<![\w-])(?=[\w-]*?(?:{_CREDENTIAL_NAME.pattern}))(?:-[\w-]+[= ]|[\w-]+=)\S", re.IGNORECASE
)
_URL_WITH_LOGIN: Final = re.compile(r"://[^\s/@]+@")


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
