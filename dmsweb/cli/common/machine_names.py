"""Looks up a name that `machines` prints, for the commands that need its DID on this computer."""

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session


def fetch_machine_did(session: Session, name: str) -> str:
    """Return the DID of this site's machine, or that of the site with this name or this machine. Raise Refusal."""
    if not name or name.startswith("did:"):
        return name
    dids = [node["did"] for node in session.pages("/nodes/") if node["name"] == name] or [
        site["DID"]
        for site in session.call("/dms/node/deployment/plan/machines", {})["Sites"]
        if site["DID"] and name in (site["Name"], *(machine["Name"] for machine in site["Machines"]))
    ]
    if not dids:
        hint = f"{DMS} machines shows them; a DID works, too"
        raise Refusal("not_found", f"no machine or site is called {name[:200]!r}", status=404, hint=hint)
    if len(dids) > 1:
        detail = f"several known sites are called {name}: {', '.join(dids)}"
        raise Refusal("ambiguous_name", detail, status=409, hint="give the DID")
    return dids[0]
