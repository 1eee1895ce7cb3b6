"""The signal that a person has made an agreement with another site, by joining it or by an invitation that it used.

    agreement_made.send(sender=None, person=identity, site_did=peer.did)

The signal is sent inside the transaction that stores the agreement.
"""

from __future__ import annotations

from django.dispatch import Signal

agreement_made = Signal()
