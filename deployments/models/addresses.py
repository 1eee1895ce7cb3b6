"""Web addresses of services, with the browser sessions and service tokens that give access to them."""

from django.db import models
from django.utils import timezone

from capabilities.models import Credential, Identity


class Access(models.TextChoices):
    """The people who may open a web address."""

    LOGIN = "login", "people who may use the deployment"
    LINK = "link", "anybody with the link"
    EVERYBODY = "everybody", "everybody"


class WebAddress(Credential):
    """The name of a port of a service in web addresses, such as `notebook` in `notebook.apps.example.org`.

    It belongs to the name of a deployment and its owner, so it stays the same for the next version. Nobody else ever
    gets it, because browsers keep data for an address. `only` is the id of a deployment that has to share its name with
    another one.
    """

    name = models.CharField(
        max_length=63,
        unique=True,
        help_text="The first label of the host name, such as notebook in notebook.apps.example.org.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="web_addresses",
        help_text="The owner of the deployments that the address leads to.",
    )
    deployment_name = models.CharField(
        max_length=200, help_text="The name of the deployments that the address leads to."
    )
    only = models.CharField(
        "only for deployment",
        max_length=64,
        blank=True,
        help_text=(
            "The ID of the one deployment that the address leads to, if several have the same name. "
            "Otherwise empty."
        ),
    )
    allocation = models.CharField(
        max_length=511,
        help_text="The service that the address leads to, as NODE.ALLOCATION in the ensemble file.",
    )
    port = models.PositiveIntegerField(help_text="The port in the container to which requests are forwarded.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the address was created."
    )
    access = models.CharField(
        max_length=10,
        choices=Access.choices,
        default=Access.LOGIN,
        help_text="The people who may open the address.",
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        verbose_name="published deployment",
        help_text="The deployment that was published. Other deployments of the same name still require a login.",
    )
    published_by = models.ForeignKey(
        Identity,
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        help_text=(
            "The person who published the deployment. The publication ends when that person loses the right "
            "to publish."
        ),
    )
    link_digest = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        help_text="The hash of the secret in the link, if anybody with the link may open the address.",
    )
    link_ends_at = models.DateTimeField(
        "link expires at", null=True, blank=True, help_text="When the secret link stops working."
    )
    domain = models.CharField(
        "custom domain",
        max_length=253,
        unique=True,
        null=True,
        blank=True,
        help_text="A custom host name under which the service is reachable, too.",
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

    address = models.ForeignKey(
        WebAddress,
        on_delete=models.CASCADE,
        related_name="visits",
        help_text="The web address to which the browser has access.",
    )
    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="visits",
        verbose_name="person",
        help_text="The person who uses the browser.",
    )
    user = models.BigIntegerField(
        "account ID", help_text="The ID of the account that is logged in to the site."
    )
    login = models.CharField(
        "login session",
        max_length=64,
        editable=False,
        help_text="Identifies the session on the site from which the visit began. Logging out there ends the visit.",
    )
    digest = models.CharField(
        max_length=64,
        unique=True,
        editable=False,
        help_text="The hash of the single-use ticket, and later of the cookie that replaces the ticket.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the ticket was issued."
    )
    entered_at = models.DateTimeField(
        null=True, blank=True, help_text="When the browser exchanged the ticket for a cookie."
    )
    expires_at = models.DateTimeField(db_index=True, help_text="When the ticket or the cookie expires.")

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"{self.identity} at {self.address}"


class ServiceToken(Credential):
    """A program's access to one web address. It is valid while its creator may open the deployment."""

    address = models.ForeignKey(
        WebAddress,
        on_delete=models.CASCADE,
        related_name="tokens",
        help_text="The web address that the token opens.",
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The only deployment that the token opens, even if others have the same name.",
    )
    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="service_tokens",
        verbose_name="created by",
        help_text="The person who created the token.",
    )
    name = models.CharField(max_length=64, blank=True, help_text="A name that says who uses the token.")
    key = models.CharField(
        max_length=20,
        editable=False,
        help_text="The first characters of the token, by which people recognize the token in lists.",
    )
    digest = models.CharField(
        max_length=64,
        unique=True,
        editable=False,
        help_text="The hash of the token. The plain token is not stored.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the token was created."
    )
    expires_at = models.DateTimeField(db_index=True, help_text="When the token stops working.")

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"{self.key} for {self.address}"
