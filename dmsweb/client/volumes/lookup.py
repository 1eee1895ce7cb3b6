"""Finds a volume, or creates it."""

from collections.abc import Mapping
from typing import Final

from capabilities.rules.refusal import Refusal
from dmsweb.client import answers
from dmsweb.client.session import SiteSession

CREATE: Final = "/dms/node/volume/create"


def find_volume(session: SiteSession, selector: Mapping[str, object]) -> answers.VolumeItem | None:
    """Return the volume that these fields choose; None if the person has none of its name.

    Only OWNER/NAME means a volume of somebody else: the caller is about to write to it.
    """
    own = {} if "/" in str(selector["Name"]) else {"Owner": session.get("/me/")["did"]}
    try:
        return session.call("/dms/node/volume/info", {**selector, **own})
    except Refusal as refusal:
        if refusal.status != 404 or not own:
            raise
    return None


def get_or_create_volume(session: SiteSession, selector: Mapping[str, object]) -> answers.VolumeItem:
    """Return the volume to write to, and create it if it is missing."""
    if existing := find_volume(session, selector):
        return existing
    try:
        created = session.call(CREATE, selector)
    except Refusal as refusal:
        # Another thread or process may have created it meanwhile.
        if refusal.code == "volume_exists" and (existing := find_volume(session, selector)):
            return existing
        raise
    session.output.log(f"created the volume {created['Name']} on {created['Node']}")
    return created


def build_volume_selector(name: str, number: int | None, **more: str) -> dict[str, object]:
    """Return the members that choose a volume. Empty ones are left out."""
    return {key: value for key, value in {"Name": name, "ID": number, **more}.items() if value}
