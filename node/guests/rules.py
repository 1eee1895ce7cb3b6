"""The rights of guest accounts, and the request with which a computer joins a site."""

from typing import Final

# The key in an invitation link invokes this behavior to register a computer.
JOIN: Final = "/dms/computer/join"
# A link that offers only this is for a computer of an account, and not for a site.
ACCOUNT_LINK_OFFERS: Final = (JOIN,)
# The Host header of all requests that a computer sends through the endpoint. The name never resolves.
TUNNEL_HOST: Final = "site.dms.invalid"
_PROOF_PREFIX: Final = b"dms:computer:"

# A guest has these capabilities until the lender removes the account.
FETCH_CAPABILITIES: Final = (
    "/public",
    "/dms/me",
    *(f"/dms/node/deployment/{name}" for name in ("info", "list", "logs", "manifest", "status")),
)
# A guest has these in addition while the agreement is in force.
WORK_CAPABILITIES: Final = (
    "/dms/node/allocation",
    "/dms/node/deployment",
    "/dms/node/volume",
)


def build_computer_proof_bytes(site_did: str, link_did: str) -> bytes:
    """Return the bytes that a computer signs with its endpoint key, to prove that it uses this link itself."""
    return _PROOF_PREFIX + f"{site_did} {link_did}".encode()
