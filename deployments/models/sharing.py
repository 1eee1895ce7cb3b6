"""The table of the people with whom deployments are shared."""

from django.db import models

from capabilities.audit.recorder import Recorded
from deployments.rules.sharing import Level


class Sharing(Recorded):
    """A person's access to somebody else's deployment. Team access is stored in `Deployment.team`."""

    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="sharings",
        help_text="The deployment that is shared.",
    )
    identity = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="sharings",
        verbose_name="person",
        help_text="The person with whom the deployment is shared.",
    )
    level = models.CharField(
        "access",
        max_length=6,
        choices=[(level.value, level.words) for level in Level],
        default=Level.SEE,
        help_text="The most that the person may do with the deployment.",
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["deployment", "identity"], name="shared_once_with_a_person")
        ]

    def __str__(self) -> str:
        return f"{self.identity} may {self.level} {self.deployment_id[:8]}"
