"""Check of the site's backups."""

import shutil
from collections.abc import Mapping
from typing import Any

from capabilities.rules.product import DMS
from dmsweb.launch.check_result import CheckResult

NAME = "backups"
COST = "if this machine is lost, its people, secrets and volumes may be lost with it"


def check_backup_status(response: Mapping[str, Any] | None) -> CheckResult:
    """Return the check for an answer of /dms/backup/status; None if no site here gives one."""
    if response and not response["Trouble"]:
        return CheckResult(
            NAME,
            True,
            f"the last one went to {response['Settings']['Address']} at {response['SavedAt'][:16]}Z",
        )
    if not shutil.which("restic"):
        return CheckResult(NAME, False, "restic is not installed", COST, "apt-get install restic")
    if response is None:
        return CheckResult(NAME, True, "restic is installed; a running site tells more")
    hint = f"see {DMS} site backups status" if "Settings" in response else f"{DMS} site backups set ADDRESS"
    return CheckResult(NAME, False, response["Trouble"], COST, hint)
