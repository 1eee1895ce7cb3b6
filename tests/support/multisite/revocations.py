"""Revoke a token at one site, and read the revocations of another."""

import json

from tests.support.testbed import BedSite


def grant_and_revoke(site: BedSite) -> str:
    """Grant something, revoke it and return the token's key."""
    stranger = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"
    site.cli("cap", "grant", stranger, "/public")
    (number, *_) = [one["id"] for one in site.json("cap", "list")["items"] if one["subject"] == stranger]
    before = read_revocations(site)
    site.cli("cap", "revoke", str(number))
    (key,) = read_revocations(site) - before
    return key


def read_revocations(site: BedSite) -> set[str]:
    """Return what a site holds to be revoked, as text."""
    listed = site.json("actor", "cmd", "/dms/cap/list")["Revoke"]
    return {json.dumps(token, sort_keys=True) for tokens in listed.values() for token in tokens}
