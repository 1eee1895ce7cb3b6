"""Web addresses of services, with the browser sessions and service tokens that give access to them."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.models import Identity


class Access(models.TextChoices):
    """The people who may open a web address."""

    LOGIN = "login", "people who may use the deployment"
    LINK = "link", "anybody with the link"
    EVERYBODY = "everybody", "everybody"


class WebAddress(models.Model):
    """The name of a port of a service in web addresses, such as `notebook` in `notebook.apps.example.org`.

    It belongs to the name of a deployment and its owner, so it stays the same for the next version. Nobody else ever
    gets it, because browsers keep data for an address. `only` is the id of a deployment that has to share its name with
    another one.
    """

    name = models.CharField(max_length=63, unique=True)
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="web_addresses")
    deployment_name = models.CharField(max_length=200)
    only = models.CharField(max_length=64, blank=True)
    allocation = models.CharField(max_length=511, help_text="node.allocation, as in the ensemble.")
    port = models.PositiveIntegerField(help_text="The port inside the allocation.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    access = models.CharField(
        max_length=10, choices=Access.choices, default=Access.LOGIN, help_text="The people who may open it."
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        help_text="The published one. For every other deployment of the name, people need a login.",
    )
    published_by = models.ForeignKey(
        Identity,
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        help_text="The publication counts while they may publish the deployment.",
    )
    link_digest = models.CharField(max_length=64, blank=True, editable=False)
    link_ends_at = models.DateTimeField(null=True, blank=True)
    domain = models.CharField(
        max_length=253, unique=True, null=True, blank=True, help_text="A host name of its own."
    )

    class Meta:
        verbose_name_plural = "web addresses"
        ordering = ["name"]
        constraints = [
            models.UniqueConstraint(
                fields=["owner", "deployment_name", "only", "allocation", "port"], name="one_name_for_a_port"
            )
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def service(self) -> str:
        """The name of the service that the address routes to, on whichever ensemble node it runs."""
        return self.allocation.partition(".")[2]


class Visit(models.Model):
    """The access of one browser to one web address: first a ticket for one use, then a cookie.

    It rests on a login of the site and ends with it. The row has only hashes of the ticket and the cookie.
    """

    address = models.ForeignKey(WebAddress, on_delete=models.CASCADE, related_name="visits")
    identity = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="visits")
    user = models.BigIntegerField(help_text="The account that is logged in.")
    login = models.CharField(max_length=64, editable=False, help_text="The session of that login.")
    digest = models.CharField(
        max_length=64, unique=True, editable=False, help_text="The digest of the ticket or cookie."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    entered_at = models.DateTimeField(null=True, blank=True)
    expires_at = models.DateTimeField(db_index=True)

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"{self.identity} at {self.address}"


class ServiceToken(models.Model):
    """A program's access to one web address. It is valid while its creator may open the deployment."""

    address = models.ForeignKey(WebAddress, on_delete=models.CASCADE, related_name="tokens")
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The token opens no other deployment of the name.",
    )
    identity = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="service_tokens")
    name = models.CharField(max_length=64, blank=True, help_text="A note that says who uses the token.")
    key = models.CharField(max_length=20, editable=False, help_text="The beginning of its text.")
    digest = models.CharField(max_length=64, unique=True, editable=False, help_text="The digest of its text.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField(db_index=True)

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"{self.key} for {self.address}"
