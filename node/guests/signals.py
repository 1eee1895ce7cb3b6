"""The signal about the agreement of a guest account.

    guest_agreement_ended.send(sender=None, agreement=agreement, now=now)

It is sent inside the transaction that ends the agreement, after the guest has lost the right to run work.
"""

from django.dispatch import Signal

guest_agreement_ended = Signal()
