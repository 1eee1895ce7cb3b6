"""E-mail through the server that the site's settings name. Without one, mails are dropped.

Their text is not logged either, because anybody could log in with the links in it.

Django's `MAILERS` is fixed at the start, but the server can change in Settings. So this module creates the SMTP backend
itself, which Django does not document.
"""

import logging
from collections.abc import Sequence
from urllib.parse import urlsplit

from django.conf import settings
from django.core.mail import EmailMessage
from django.core.mail.backends.base import BaseEmailBackend
from django.core.mail.backends.smtp import EmailBackend

from dmsweb.site.values import EffectiveSettings

logger = logging.getLogger(__name__)
SITE_BACKEND = "dmsweb.accounts.mail.SiteMail"
CONSOLE = "django.core.mail.backends.console.EmailBackend"
# On this port, servers expect TLS from the first byte and know no STARTTLS.
TLS_PORT = 465
TIMEOUT_S = 10


def can_send_mail() -> bool:
    """Say whether this site can send e-mail."""
    backend: str = settings.MAILERS["default"]["BACKEND"]
    return EffectiveSettings().has("mail_host") if backend == SITE_BACKEND else backend != CONSOLE


def resolve_mail_sender(values: EffectiveSettings) -> str:
    """Return the sender of the site's mail."""
    return values.text("mail_from") or f"dms@{urlsplit(values.text('address')).hostname or 'localhost'}"


def load_current_mail_sender() -> str:
    """Return the sender of the site's mail now; empty if it sends none."""
    return resolve_mail_sender(EffectiveSettings()) if can_send_mail() else ""


def build_mail_connection(values: EffectiveSettings) -> EmailBackend:
    """Return the connection to the mail server; it is not open yet."""
    port, encrypted = int(values["mail_port"]), bool(values["mail_tls"])
    return EmailBackend(
        alias="default",  # without one, Django reads the deprecated EMAIL_* settings
        host=values.text("mail_host"),
        port=port,
        username=values.text("mail_user"),
        password=values.text("mail_password"),
        use_tls=encrypted and port != TLS_PORT,
        use_ssl=encrypted and port == TLS_PORT,
        timeout=TIMEOUT_S,
    )


class SiteMail(BaseEmailBackend):
    """A mail backend that reads the settings for each mail, so that a change needs no restart."""

    def send_messages(self, email_messages: Sequence[EmailMessage]) -> int:
        """Send the mails and return their number. Without a server, log the subject of each, never its text."""
        values = EffectiveSettings()
        if values.has("mail_host"):
            return build_mail_connection(values).send_messages(email_messages)
        for email in email_messages:
            logger.warning(
                "an e-mail was not sent, because Settings has no mail server and DMS_EMAIL_HOST is not set: %s",
                " ".join(email.subject.split()),
            )
        return 0
