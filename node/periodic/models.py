"""The periodic tasks of the site and of its living nodes."""

from typing import ClassVar

from django.db import models


class PeriodicTask(models.Model):
    """An entry of Celery beat's schedule, with the time and the error of the last run.

    The schedule itself is code (`workers.runtime.schedule`). These rows only show it: beat takes nothing from them but
    the time of the last run.
    """

    name = models.CharField(
        max_length=200, editable=False, help_text="The name of the entry in Celery beat's schedule."
    )
    task = models.CharField(max_length=200, editable=False, help_text="The dotted name of the Celery task.")
    queue = models.CharField(
        max_length=200, editable=False, help_text="The Celery queue to which the task is sent."
    )
    node = models.ForeignKey(
        "node.Node",
        models.CASCADE,
        null=True,
        related_name="+",
        editable=False,
        help_text="The node for which the task runs. Empty for a task of the whole site.",
    )
    interval_s = models.FloatField(
        "interval in seconds",
        null=True,
        editable=False,
        help_text="The time between two runs of the task, in seconds.",
    )
    last_run_at = models.DateTimeField(
        "last run", null=True, editable=False, help_text="When the task last ran."
    )
    error = models.CharField(
        max_length=500,
        blank=True,
        editable=False,
        help_text="Why the last run failed. Empty after a successful run.",
    )

    class Meta:
        constraints: ClassVar = [models.UniqueConstraint(fields=["name", "queue"], name="periodic_task_once")]

    def __str__(self) -> str:
        return self.name
