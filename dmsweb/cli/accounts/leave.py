"""`site logout` for a joined site: revokes this computer there, and ends the agreement if it was the last one."""

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import confirm, confirm_data_loss
from dmsweb.cli.common.session import Session
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.session import suppress_missing_or_forbidden

KEY_LENGTH = 15  # the first characters of an API token name it


def leave_joined_site(session: Session, site: SavedLogin) -> None:
    """Delete the saved login of the session's site, also if that does not respond, and say what stays there."""
    try:
        computers = _count_computers(session)
    except Refusal as refusal:
        session.output.log(f"this computer cannot be revoked at {site.name}: {refusal.detail}")
        confirm(session, "Delete its login all the same?", code="not_left")
        remains = "your account, work and files stay there; ask its owner to revoke this computer"
    else:
        if computers == 1:
            confirm_data_loss(
                session,
                f"this is your last computer at {site.name}: a guest's agreement ends and their work stops, "
                "and you can no longer fetch your results",
            )
        has_left = computers == 1 and _end_agreement(session)
        session.call("/dms/token/revoke", {"Key": site.token[:KEY_LENGTH]})
        remains = (
            "your agreement has ended, and your files stay there until its owner removes them"
            if has_left
            else "your account, work and files stay there"
        )
    site.delete(session.home)
    session.show({"url": site.url}, f"left {site.name}; {remains}; {DMS} machines join needs a new link")


def _count_computers(session: Session) -> int:
    """Return the number of the account's computers; 0 if the site does not tell."""
    with suppress_missing_or_forbidden():
        return len(session.call("/dms/computer/list")["Computers"])
    return 0


def _end_agreement(session: Session) -> bool:
    """Return False for a colleague's account, which has none."""
    try:
        session.call("/dms/me/leave")
    except Refusal as refusal:
        if refusal.code != "not_a_guest":
            raise
        return False
    return True
