"""Tells whether an ensemble gives the owner of its machine something to read that is not public."""

from __future__ import annotations

import re
from typing import Final

from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.secrets import list_allocation_secrets

# A compose file's `.env` and `env_file` arrive as plain variables, so their passwords are known only by their looks.
_CREDENTIAL_NAME: Final = re.compile("pass|pwd|secret|token|key|credential|auth", re.IGNORECASE)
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
    )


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
