"""The periodic tasks of the site and of its living nodes."""

from __future__ import annotations

from typing import ClassVar

from django.db import models


class PeriodicTask(models.Model):
    """An entry of beat's schedule, with its last run.

    The schedule itself is code (`workers.runtime.schedule`). These rows only show it: beat takes nothing from them but
    the time of the last run.
    """

    name = models.CharField(max_length=200, editable=False)
    task = models.CharField(max_length=200, editable=False)
    queue = models.CharField(max_length=200, editable=False)
    node = models.ForeignKey(
        "node.Node",
        models.CASCADE,
        null=True,
        related_name="+",
        editable=False,
        help_text="None for the site.",
    )
    interval_s = models.FloatField("interval in seconds", null=True, editable=False)
    last_run_at = models.DateTimeField("last run", null=True, editable=False)
    error = models.CharField(max_length=500, blank=True, editable=False, help_text="Why the last run failed.")

    class Meta:
        constraints: ClassVar = [models.UniqueConstraint(fields=["name", "queue"], name="periodic_task_once")]

    def __str__(self) -> str:
        return self.name
