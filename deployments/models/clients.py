"""The computers that people have connected to the private network of a deployment."""

import secrets

from django.db import models
from django.utils import timezone

from capabilities.models import Credential, Identity


def new_key() -> str:
    """Return the id of a new client. It is random, because the plan carries it to other sites."""
    return secrets.token_hex(6)


class SubnetClient(Credential):
    """A computer in the private network of a deployment. The site knows only its public key.

    The row is deleted when somebody disconnects it, when it expires, when the deployment ends, and when its person may
    no longer use the deployment.
    """

    id = models.CharField(
        "ID",
        primary_key=True,
        max_length=12,
        default=new_key,
        editable=False,
        help_text="The random ID of the connected computer.",
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="clients",
        help_text="The deployment to whose private network the computer is connected.",
    )
    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="subnet_clients",
        verbose_name="person",
        help_text="The person who connected the computer.",
    )
    name = models.CharField(
        max_length=64, blank=True, help_text="A name that tells people which computer this is."
    )
    public_key = models.CharField(
        max_length=44, editable=False, help_text="The computer's WireGuard public key."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the computer was connected."
    )
    expires_at = models.DateTimeField(
        null=True, blank=True, help_text="When the computer's access ends. Empty: no time limit."
    )

    class Meta:
        ordering = ["created_at", "id"]
        constraints = [
            models.UniqueConstraint(fields=["deployment", "public_key"], name="one_client_for_a_key")
        ]

    def __str__(self) -> str:
        return self.name or self.pk

    @property
    def member_id(self) -> str:
        """Its id in the plan of the network."""
        return f"client:{self.pk}"
