"""The user of the machine as whom a container writes to folders of the machine.

An administrator can name a user of the machines in a person's account (`./dms people machine-user`). The containers of
this person that mount a folder of the machine then run as that user. Without this, most images write there as root.
"""

import pwd
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from capabilities.rules.product import DMS
from deployments.ensemble.workload.hooks import PreStartHook
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import Mount


def apply_machine_user[Runs: (Workload, PreStartHook)](
    workload: Runs, allocation: Allocation, mounts: Iterable[Mount], home: Path
) -> Runs:
    """Return a workload or a hook with the user and group of the person who deploys.

    They stay as they are if the container mounts no folder of the machine, if the ensemble names a user, if the machine
    has no user for the person, and for guests.
    """
    folders = [mount for mount in mounts if not mount.source.is_relative_to(home) and mount.source.is_dir()]
    if not folders or workload.user or not allocation.abilities.sets_user or allocation.owner.is_guest:
        return workload
    name = str(getattr(allocation.owner.user, "machine_user", ""))
    try:
        account = pwd.getpwnam(name) if name else None
    except KeyError:
        account = None
    if account is None:
        return workload
    if account.pw_uid == 0:
        detail = (
            f"the account of {allocation.owner} names the user {name}, who is root on {allocation.node.name}, "
            f"and {folders[0].source} is a folder of the machine; choose another: {DMS} people machine-user"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    return replace(workload, user=f"{account.pw_uid}:{account.pw_gid}")
