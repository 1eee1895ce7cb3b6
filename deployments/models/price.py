"""The amount above which a person wants to be asked before a deployment starts."""

from __future__ import annotations

from django.db import models

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class PriceLimit(Recorded):
    """A sum for an hour. The amount is text, because SQLite stores decimals as binary fractions."""

    identity = models.OneToOneField(Identity, on_delete=models.CASCADE, related_name="price_limit")
    amount = models.CharField(max_length=40, help_text="For an hour, as a decimal.")
    currency = models.CharField(max_length=10, blank=True)

    def __str__(self) -> str:
        return f"{self.identity} is asked above {self.amount} {self.currency} an hour"
