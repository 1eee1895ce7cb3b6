"""The rights of guest accounts, and the request with which a computer joins a site."""

from typing import Final

# The key in an invitation link invokes this behavior to register a computer.
JOIN: Final = "/dms/computer/join"
# A person invokes this one to add a computer to their own account.
INVITE_COMPUTER: Final = "/dms/computer/invite"
# A link that offers only JOIN is for a computer of an account, and not for a site.
ACCOUNT_LINK_OFFERS: Final = (JOIN,)
# The Host header of all requests that a computer sends through the endpoint. The name never resolves.
TUNNEL_HOST: Final = "site.dms.invalid"
_PROOF_PREFIX: Final = b"dms:computer:"

# For a guest account, a path does not include the paths below it. So a new behavior is closed until it is named here.
# A guest has these capabilities until the lender removes the account.
FETCH_CAPABILITIES: Final = (
    "/dms/computer/list",
    "/dms/computer/revoke",
    "/dms/me/leave",
    "/dms/me/login",
    "/dms/node/allocation/exec/results",
    "/dms/node/allocation/stats",
    "/dms/node/allocations/list",
    "/dms/node/cost/list",
    "/dms/node/deployment/info",
    "/dms/node/deployment/info/array",
    "/dms/node/deployment/info/difference",
    "/dms/node/deployment/info/history",
    "/dms/node/deployment/list",
    "/dms/node/deployment/list/arrays",
    "/dms/node/deployment/logs",
    "/dms/node/deployment/manifest",
    "/dms/node/deployment/status",
    "/dms/notice/list",
    "/dms/notice/read",
    "/dms/token/revoke",
)
# A guest has these in addition while the agreement is in force.
WORK_CAPABILITIES: Final = (
    INVITE_COMPUTER,
    "/dms/node/allocation/exec",
    "/dms/node/allocation/exec/connect",
    "/dms/node/allocation/exec/secret",
    "/dms/node/allocation/restart",
    "/dms/node/allocation/stop",
    "/dms/node/deployment/array/cancel",
    "/dms/node/deployment/array/delete",
    "/dms/node/deployment/array/new",
    "/dms/node/deployment/array/retry",
    "/dms/node/deployment/delete",
    "/dms/node/deployment/files/add",
    "/dms/node/deployment/files/complete",
    "/dms/node/deployment/files/list",
    "/dms/node/deployment/files/missing",
    "/dms/node/deployment/info/network",
    "/dms/node/deployment/info/schedule",
    "/dms/node/deployment/list/schedules",
    "/dms/node/deployment/list/templates",
    "/dms/node/deployment/new",
    "/dms/node/deployment/new/previous",
    "/dms/node/deployment/open",
    "/dms/node/deployment/plan",
    "/dms/node/deployment/plan/machines",
    "/dms/node/deployment/plan/template",
    "/dms/node/deployment/price",
    "/dms/node/deployment/price/limit",
    "/dms/node/deployment/prune",
    "/dms/node/deployment/run",
    "/dms/node/deployment/schedule/change",
    "/dms/node/deployment/schedule/delete",
    "/dms/node/deployment/schedule/pause",
    "/dms/node/deployment/schedule/resume",
    "/dms/node/deployment/schedule/run",
    "/dms/node/deployment/schedule/set",
    "/dms/node/deployment/secret/check",
    "/dms/node/deployment/secret/delete",
    "/dms/node/deployment/secret/list",
    "/dms/node/deployment/secret/set",
    "/dms/node/deployment/shutdown",
    "/dms/node/deployment/start",
    "/dms/node/deployment/update",
    "/dms/node/deployment/update/cancel",
    "/dms/node/deployment/update/plan",
    "/dms/node/deployment/update/promote",
    "/dms/node/deployment/update/resize",
    "/dms/node/deployment/update/rollback",
    "/dms/node/deployment/update/scale",
    "/dms/node/queue/list",
    "/dms/node/quota/get",
    "/dms/node/usage/list",
    "/dms/node/volume/create",
    "/dms/node/volume/delete",
    "/dms/node/volume/files",
    "/dms/node/volume/info",
    "/dms/node/volume/list",
)


def build_computer_proof_bytes(site_did: str, link_did: str) -> bytes:
    """Return the bytes that a computer signs with its endpoint key, to prove that it uses this link itself."""
    return _PROOF_PREFIX + f"{site_did} {link_did}".encode()
