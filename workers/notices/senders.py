"""Chooses the sender for a channel, and sends mail."""

import smtplib
from email.utils import parseaddr

from django.core.mail import EmailMessage

from node.notices.rules.kinds import Way
from node.notices.rules.outbound import DeliveryOutcome, DeliveryTarget, OutboundNotice
from node.outside import OUTSIDE
from workers.notices.apprise_sender import send_via_apprise
from workers.notices.webhook import send_webhook

# From this code on, RFC 5321 forbids sending the same again.
PERMANENT = 500


def send_to_channel(way: Way, target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Try once to send the letter."""
    senders = {Way.MAIL: send_mail, Way.WEBHOOK: send_webhook, Way.APPRISE: send_via_apprise}
    return senders[way](target, letter)


def send_mail(target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Give the letter to the site's mail server. Members read the answer, so it does not describe that server."""
    sender = OUTSIDE.mail_sender()
    headers = {
        "Message-ID": f"<{letter.id}@{parseaddr(sender)[1].rpartition('@')[2] or 'localhost'}>",
        "Auto-Submitted": "auto-generated",  # no absence note answers it
        "X-DMS-Kind": letter.kind,
    }
    body = f"{letter.body}\n\n-- \nYou choose what {letter.site} sends you behind the bell on its pages.\n"
    try:
        sent = EmailMessage(letter.subject, body, sender, [target.address], headers=headers).send()
    except smtplib.SMTPRecipientsRefused as error:
        final = all(code >= PERMANENT for code, _ in error.recipients.values())
        return DeliveryOutcome(False, "the mail server refuses your address", final=final)
    except smtplib.SMTPResponseException as error:
        detail = f"the mail server answered {error.smtp_code}; an administrator can test it in Settings"
        # A refused login or sender concerns the site's settings, and the letter passes once they are corrected.
        return DeliveryOutcome(
            False, detail, final=isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= PERMANENT
        )
    except OSError, ValueError:
        return DeliveryOutcome(
            False, "the mail server cannot be used; an administrator can test it in Settings"
        )
    return DeliveryOutcome(
        bool(sent), "the mail server has taken it" if sent else "this site has no mail server"
    )
