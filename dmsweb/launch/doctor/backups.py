"""Check of the site's backups."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from typing import Any

from capabilities.rules.product import DMS
from dmsweb.launch.doctor.check import Check

NAME = "backups"
COST = "if this machine is lost, its people, secrets and volumes may be lost with it"


def standing(answer: Mapping[str, Any] | None) -> Check:
    """Return the check for an answer of /dms/backup/status; None if no site here gives one."""
    if answer and not answer["Trouble"]:
        return Check(
            NAME, True, f"the last one went to {answer['Settings']['Address']} at {answer['SavedAt'][:16]}Z"
        )
    if not shutil.which("restic"):
        return Check(NAME, False, "restic is not installed", COST, "apt-get install restic")
    if answer is None:
        return Check(NAME, True, "restic is installed; a running site tells more")
    hint = f"see {DMS} backups status" if "Settings" in answer else f"{DMS} backups set ADDRESS"
    return Check(NAME, False, answer["Trouble"], COST, hint)
