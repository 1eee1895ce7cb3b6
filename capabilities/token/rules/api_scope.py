"""The scope of an API token: capability paths, an optional deployment, and an expiry.

A scope only restricts: a call must be allowed by both the user's rights and the scope.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from capabilities.people.rules import SEES_ALL
from capabilities.token.rules.chains import covered

# A token for one deployment may call only these behaviors, which are about existing deployments. They show the caller
# only the rows of the token's deployment. All other behaviors create something or are about the machine.
DEPLOYMENT_SCOPED_PATHS = (
    "/public",
    "/dms/node/allocation",
    "/dms/node/allocations/list",
    "/dms/node/container/list",
    "/dms/node/container/stop",
    "/dms/node/deployment/delete",
    "/dms/node/deployment/files",  # the files for its next version
    "/dms/node/deployment/info",
    "/dms/node/deployment/list",
    "/dms/node/deployment/logs",
    "/dms/node/deployment/manifest",
    "/dms/node/deployment/shutdown",
    "/dms/node/deployment/start",
    "/dms/node/deployment/status",
    "/dms/node/deployment/update",
    "/dms/node/vm/list",
    "/dms/node/vm/stop",
)


@dataclass(frozen=True, slots=True)
class ApiTokenScope:
    """The scope of an API token.

    Empty `capabilities` means all of the user's. `deployment` is an id or empty. If `until` is None, the token does
    not expire. `key` is the prefix that identifies the token. With `is_login`, the caller does not hold the token, but
    a browser login that was created with it.
    """

    capabilities: tuple[str, ...] = ()
    deployment: str = ""
    until: datetime | None = None
    key: str = ""
    is_login: bool = False

    @property
    def is_unrestricted(self) -> bool:
        """Whether the scope allows everything that the person may do."""
        return not self.deployment and (not self.capabilities or "/" in self.capabilities)

    def describe_denial(self, capability: str) -> str:
        """Return why the scope does not allow `capability`; empty if it does."""
        if self.deployment:
            if capability == SEES_ALL:
                # The person who created the token can see this deployment, and the token shows no other.
                return ""
            if not covered(DEPLOYMENT_SCOPED_PATHS, [capability]):
                return f"the API token in use is only for the deployment {self.deployment[:12]}"
        if self.capabilities and not covered(self.capabilities, [capability]):
            return f"the API token in use covers only {', '.join(self.capabilities)}"
        return ""

    def describe_excess(self, capabilities: Iterable[str], deployment: str, until: datetime | None) -> str:
        """Return how a token that is created with this one would exceed its scope; empty if it would not."""
        requested = tuple(capabilities)
        if self.capabilities and (not requested or not covered(self.capabilities, requested)):
            return f"a token created with this one may cover only {', '.join(self.capabilities)}"
        if self.deployment and deployment != self.deployment:
            return f"a token created with this one must be for the deployment {self.deployment[:12]}"
        if self.until is not None and (until is None or until > self.until):
            return f"a token created with this one must end by {self.until:%Y-%m-%d %H:%M} UTC"
        return ""
