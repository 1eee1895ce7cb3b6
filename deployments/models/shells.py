"""The shells that people have opened in their failed or stopped jobs."""

from django.db import models

from deployments.models.allocation import Allocation
from deployments.models.deployment import Deployment


class JobShell(models.Model):
    """A shell in an ended job. The shell is a deployment of its own, so the job keeps its state and its log.

    The job cannot start while this row exists. The row goes through these steps:

    1. Without a `deployment`, the results of the job are becoming a checkpoint.
    2. The `deployment` starts with that checkpoint, and runs until nobody uses it.
    3. With `is_storing`, it has ended, and its own results are becoming a checkpoint.
    4. The job gets that checkpoint, and the row is deleted.
    """

    job = models.OneToOneField(
        Allocation,
        null=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The ended job whose code and results the shell has. Empty if the job was deleted.",
    )
    deployment = models.OneToOneField(
        Deployment,
        null=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The deployment in which the shell runs. Empty until the results of the job are ready.",
    )
    is_storing = models.BooleanField(
        default=False, help_text="Whether the results of the ended shell are being stored for the job."
    )

    def __str__(self) -> str:
        return f"shell in {self.job_id}"
