"""`site logout` for a joined site: revokes this computer there, and ends the agreement if it was the last one."""

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import confirm, confirm_data_loss
from dmsweb.cli.common.session import Session
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.session import suppress_missing_or_forbidden

KEY_LENGTH = 15  # the first characters of an API token name it


def leave_joined_site(session: Session, site: SavedLogin) -> None:
    """Delete the saved login of the session's site, also if that does not respond, and say what stays there."""
    remains = "your account, work and files stay there"
    try:
        ends_agreement = _is_last_computer_of_guest(session)
    except Refusal as refusal:
        confirm(session, f"{refusal.detail}\nDelete the login all the same?", code="not_left")
        failure = refusal.detail
    else:
        if ends_agreement:
            confirm_data_loss(
                session,
                f"this is your last computer at {site.name}, so your agreement ends, your work stops, "
                "and you can no longer fetch your results",
            )
            session.call("/dms/me/leave")
            remains = "your agreement has ended, and your files stay there until its owner removes them"
        failure = _revoke_token(session, site)
    site.delete(session.home)
    if failure:
        session.output.warn(
            f"{site.name} has not confirmed that this computer is revoked: {failure}",
            "ask its owner to revoke it",
        )
    session.show({"url": site.url}, f"left {site.name}; {remains}")


def _is_last_computer_of_guest(session: Session) -> bool:
    with suppress_missing_or_forbidden():
        computers = session.call("/dms/computer/list")["Computers"]
        return len(computers) == 1 and bool(computers[0]["Guest"])
    return False


def _revoke_token(session: Session, site: SavedLogin) -> str:
    """Return why that may have failed. The site may close a revoked computer's connection before it responds."""
    try:
        session.call("/dms/token/revoke", {"Key": site.token[:KEY_LENGTH]})
    except Refusal as refusal:
        return refusal.detail
    return ""
