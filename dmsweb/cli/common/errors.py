"""Turns unexpected errors of a verb into refusals that say what to do."""

import traceback

from capabilities.rules.database_faults import find_database_refusal
from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.product import CLIENT_ONLY, DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.server_only import build_no_server_refusal
from dmsweb.home import Home


def translate_unexpected_error(error: Exception, home: Home) -> Refusal:
    """Return the refusal that explains `error`. For a fault of dms itself, `trace` holds the traceback."""
    if (
        CLIENT_ONLY
        and isinstance(error, ImportError)
        and (error.name or "").startswith(("dmsweb.", "django"))
    ):
        # Commands such as `cap` import the server before they open the database.
        return build_no_server_refusal()
    if full := find_disk_full_refusal(error, home.root):
        return full
    if unavailable := find_database_refusal(error):
        return unavailable
    if isinstance(error, OSError) and error.strerror:
        where = str(error.filename) if error.filename else ""
        text = f"{where}: {error.strerror}" if where else error.strerror
        if where.startswith(str(home.root)):
            return Refusal(
                "home_unusable",
                f"the home {home.root} cannot be used: {text}",
                hint="run this as its owner, repair its permissions or disk, or choose another with DMS_HOME",
            )
        return Refusal("machine_error", text, hint="check that it exists and that you have access")
    if isinstance(error, TimeoutError):
        return Refusal(
            "timed_out", str(error) or "the command took too long", hint=f"{DMS} site status shows what runs"
        )
    return Refusal(
        "internal_error",
        f"the command failed unexpectedly ({type(error).__name__}: {error})",
        status=500,
        hint="this is a bug in dms, not your mistake: please report it with the command that you ran",
        trace="".join(traceback.format_exception(error)),
    )
