"""The two sets of rights that containers have, and the warnings about the tight one.

Docker's default set has 14 kernel capabilities. The tight set lacks those in DROPPED: NET_RAW can forge packets on the
bridge, MKNOD and SYS_CHROOT have a long history in escapes, and AUDIT_WRITE writes into the host's audit log. It also
has `no-new-privileges`, so that no program gains rights by its setuid bit or its file capabilities.
"""

from enum import StrEnum
from typing import TYPE_CHECKING, Final

from capabilities.rules.product import DMS
from deployments.ensemble.problems import Problem
from deployments.formats.answers import RIGHTS_PATH
from node.allowances.rules import DEFAULT_RIGHTS, EVERYBODY, AllowanceHint

if TYPE_CHECKING:
    # `show` loads this module, and would start slowly with the parser of ensembles.
    from deployments.ensemble.model import AllocationSpec

DROPPED_CAPABILITIES: Final = ("AUDIT_WRITE", "MKNOD", "NET_RAW", "SYS_CHROOT")
RESTRICTIONS_TEXT: Final = (
    f"without {', '.join(DROPPED_CAPABILITIES)} and with no-new-privileges, so chroot, sudo and ping may fail"
)


class ContainerRights(StrEnum):
    """The set that an instance got when it was placed."""

    EARLIER = ""  # the tight set, which earlier releases gave to everybody
    TIGHT = "tight"
    DEFAULT = "default"
    ALLOWED = "allowed"  # the default set, for as long as its owner has the allowance

    @property
    def are_default(self) -> bool:
        """Whether this is Docker's default set."""
        return self in (ContainerRights.DEFAULT, ContainerRights.ALLOWED)


MAY_BE_TIGHT: Final = Problem(
    RIGHTS_PATH,
    0,
    0,
    f"if another site runs them, containers get tight rights: they run {RESTRICTIONS_TEXT}",
    f"its administrator lifts that with {AllowanceHint(EVERYBODY).format_command([DEFAULT_RIGHTS])}; "
    f"{DMS} deployments plan shows where they would run",
)


def is_affected_by_restrictions(spec: AllocationSpec) -> bool:
    """Say whether the two sets differ for an allocation."""
    return spec.abilities.has_container_options and not spec.workload.privileged


def build_restriction_warning(machine: str, remedy: AllowanceHint) -> Problem:
    """Return the warning that containers have the tight set on a machine."""
    message = f"containers have tight rights on {machine}: they run {RESTRICTIONS_TEXT}"
    return Problem(
        RIGHTS_PATH,
        0,
        0,
        message,
        f"for Docker's default rights in the next version, {remedy.to(DEFAULT_RIGHTS)}",
    )
