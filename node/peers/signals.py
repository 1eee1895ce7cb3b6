"""The signals about agreements with other sites.

    agreement_made.send(sender=None, person=identity, site_did=peer.did)
    agreement_ended_there.send(sender=None, site_did=peer.did)

The first says that a person has joined a site, or that it has used their invitation. It is sent inside the transaction
that stores the agreement. The second follows the first news that a site has ended the agreement.
"""

from django.dispatch import Signal

agreement_made = Signal()
agreement_ended_there = Signal()
