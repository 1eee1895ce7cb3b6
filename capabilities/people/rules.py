"""Roles as named sets of capabilities: the built-in roles, and the validation of new ones.

A person who gets a role gets a token for its capabilities. Only this token gives rights: the dispatcher, REST and peers
do not know the role's name.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from capabilities.rules.refusal import Reason
from capabilities.token.rules.chains import covered, implies

# Why a person no longer has the rights of their role; empty while they have them.
RoleLapse = Literal["", "revoked", "expired"]

# A person with this capability sees the deployments of everybody here, and not only their own and their teams'. What
# they may do with them depends on their other capabilities.
SEES_ALL = "/dms/site/deployments"
VIEWER, DEPLOYER, OPERATOR, ADMIN = "viewer", "deployer", "operator", "admin"
PATHS_MAX = 64
PATH = re.compile(r"^(?:/|(?:/[A-Za-z0-9._-]+){1,16})$")
NAME = re.compile(r"^[a-z][a-z0-9-]{0,31}$")
# Every person has these capabilities, for their own account, tokens and teams. Their level in an organisation decides
# whether they may change it or its teams. To create an organisation, they need /dms/organisation/new.
PERSONAL_CAPABILITIES = (
    "/public",
    "/dms/cap/check",
    "/dms/cap/inspect",
    "/dms/cap/waive",
    "/dms/computer",
    "/dms/me",
    "/dms/node/deployment/share/leave",
    "/dms/notice",
    "/dms/organisation/join",
    "/dms/organisation/member",
    "/dms/organisation/open",
    "/dms/organisation/remove",
    "/dms/team",
    "/dms/token",
)


@dataclass(frozen=True, slots=True)
class BuiltInRole:
    """A role that every site has. Releases may add capabilities to it. `shown`: the words for pages."""

    title: str
    capabilities: tuple[str, ...]
    shown: str


_CONTRACTS = tuple(f"/dms/tokenomics/contract/{name}" for name in ("info", "list", "state"))
_READ_ONLY = (
    "/dms/allowance/list",
    "/dms/firewall/status",
    "/dms/node/allocation/inbox/health",
    "/dms/node/allocation/inbox/logs",
    "/dms/node/allocation/inbox/stats",
    "/dms/node/allocation/stats",
    "/dms/node/allocations/list",
    "/dms/node/benchmark/status",
    "/dms/node/capability/get",
    "/dms/node/container/list",
    "/dms/node/cost/budget/list",
    "/dms/node/cost/list",
    "/dms/node/graph",
    "/dms/node/hardware",
    "/dms/node/image/list",
    "/dms/node/onboarding/status",
    "/dms/node/queue/list",
    "/dms/node/quota/get",
    "/dms/node/resources",
    "/dms/node/usage",
    "/dms/node/vm/image/list",
    "/dms/node/vm/list",
    "/dms/node/volume/copy/list",
    "/dms/node/volume/info",
    "/dms/node/volume/list",
    *_CONTRACTS,
)
# Everything about the machines. Only an admin may decide whom the site trusts (invite, join, accept) and sign for it.
_MACHINE = (
    *(
        f"/dms/node/{name}"
        for name in (
            "allocation",
            "allocations",
            "benchmark",
            "capability",
            "container",
            "cost/budget",
            "cost/list",
            "cost/statement/close",
            "cost/statement/info",
            "cost/statement/list",
            "deployment",
            "drain",
            "graph",
            "hardware",
            "hosts",
            "image",
            "logger",
            "metrics",
            "onboarding",
            "preferences",
            "queue",
            "quota",
            "resources",
            "status",
            "usage",
            "vm",
            "volume",
        )
    ),
    "/dms/allowance/list",
    "/dms/backup/prove",
    "/dms/backup/start",
    "/dms/backup/status",
    "/dms/firewall/status",
    "/dms/node/peers/check",
    "/dms/node/peers/list",
    "/dms/node/peers/outgoing",
    "/dms/node/peers/ping",
    "/dms/node/peers/dht",
    "/dms/node/peers/score",
    "/dms/node/peers/self",
    "/dms/node/bids",
    "/dms/storage/status",
    *_CONTRACTS,
)
BUILT_IN_ROLES: dict[str, BuiltInRole] = {
    VIEWER: BuiltInRole(
        "Looks at the machines and at what her teams run; changes nothing.",
        (
            *PERSONAL_CAPABILITIES,
            *_READ_ONLY,
            *(
                f"/dms/node/deployment/{name}"
                for name in ("info", "list", "logs", "manifest", "open", "status")
            ),
        ),
        "Viewers see the machines and the deployments of their teams. They change nothing.",
    ),
    DEPLOYER: BuiltInRole(
        "Deploys, and looks after what she and her teams run.",
        (
            *PERSONAL_CAPABILITIES,
            *_READ_ONLY,
            "/dms/node/allocation",
            "/dms/node/container",
            "/dms/node/deployment",
            "/dms/node/image",
            "/dms/node/vm",
            "/dms/node/volume",
        ),
        "Deployers deploy, and manage their own deployments and those of their teams.",
    ),
    OPERATOR: BuiltInRole(
        "Runs the machines: what they offer, drain, quotas, logs, and whatever runs here.",
        (*PERSONAL_CAPABILITIES, *_MACHINE, SEES_ALL),
        "Operators manage the machines, and everything that runs on them.",
    ),
    ADMIN: BuiltInRole("May do everything on this site.", ("/",), "Admins may do everything."),
}


def describe_role(name: str, title: str) -> str:
    """Return the sentence that pages show about a role. A role that people have defined shows its title."""
    return BUILT_IN_ROLES[name].shown if name in BUILT_IN_ROLES else title


def normalize_capabilities(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted paths without duplicates and without those that another one implies."""
    unique_paths = sorted({path.strip() for path in paths})
    return tuple(
        path
        for path in unique_paths
        if not any(implies(other, path) for other in unique_paths if other != path)
    )


def has_same_capabilities(paths: Iterable[str], other_paths: Iterable[str]) -> bool:
    """Say whether two sets of paths give the same rights."""
    return normalize_capabilities(paths) == normalize_capabilities(other_paths)


def list_missing_capabilities(held: Iterable[str], wanted: Iterable[str]) -> tuple[str, ...]:
    """Return those of `wanted` that no path of `held` implies."""
    paths = tuple(held)
    return tuple(path for path in wanted if not covered(paths, [path]))


def check_capability_paths(paths: Iterable[str], field: str = "Capabilities") -> list[Reason]:
    """Return a reason for each fault of a set of paths."""
    path_list = list(paths)
    hint = "a path begins with / and does not end with /, such as /dms/node/deployment"
    reasons = [
        Reason("capability", f"{path[:80]!r} is not a capability path", field, hint=hint)
        for path in path_list
        if not PATH.match(path) or len(path) > 255
    ]
    if not path_list:
        reasons.append(Reason("capability", "at least one capability is needed", field, hint=hint))
    if len(path_list) > PATHS_MAX:
        reasons.append(
            Reason(
                "capability",
                "too many capabilities",
                field,
                needed=f"<= {PATHS_MAX}",
                available=f"{len(path_list)}",
            )
        )
    return reasons


def check_role_name(name: str, field: str = "Name") -> list[Reason]:
    """Return the fault of a role's name, if any."""
    if NAME.match(name):
        return []
    hint = "use at most 32 small letters, digits and -, beginning with a letter"
    return [Reason("name", f"{name[:80]!r} cannot be the name of a role", field, hint=hint)]
