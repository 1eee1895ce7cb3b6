"""The oldest release with which this site works, and the refusal of older ones."""

from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import RELEASE, is_older_release

OLDEST_RELEASE: Final = "0.7.0"
RELEASE_TOO_OLD: Final = "release_too_old"


def find_release_refusal(site_name: str, release: str) -> Refusal | None:
    """Return the refusal of a site that runs `release`; None if that release is supported, or not known.

    The owners of both sites read it, so it says neither "this site" nor "your site".
    """
    if not is_older_release(release, OLDEST_RELEASE):
        return None
    return Refusal(
        RELEASE_TOO_OLD,
        f"{site_name} runs release {release}, which cannot work with a site of release {RELEASE}: "
        f"upgrade {site_name} to {OLDEST_RELEASE} or later",
        status=409,
        hint=f"on {site_name}, run `git pull`, `{DMS} site down` and `{DMS} up`; then try again",
    )
