"""The signal that resources of a node may have become free.

    freed.send(sender=None, node_id=node.pk)

The signal is sent inside the transaction that frees them: when the ledger deletes lines or ports, when the onboarded
resources change, and when a drain ends. Receivers only wake workers; a sweep finds work whose wake-up was lost.
"""

from django.dispatch import Signal

capacity_freed = Signal()
