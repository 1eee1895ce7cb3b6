"""The row with the site's stored settings."""

from django.db import models

from capabilities.audit.recorder import Recorded
from node.peers.rules.consent import MODE_TITLES


class SiteSettings(Recorded):
    """The settings that administrators have stored. A site has at most one row, and the environment overrides it."""

    address = models.CharField(
        max_length=255, blank=True, help_text="The URL at which people and other sites reach this site."
    )
    earlier_address = models.CharField(
        max_length=255,
        blank=True,
        help_text=(
            "The host through which the address was last changed. The site keeps answering there, so that a "
            "wrong address locks nobody out."
        ),
    )
    apps_domain = models.CharField(
        "domain of services",
        max_length=255,
        blank=True,
        help_text="The domain below which services get their web addresses, such as apps.example.org.",
    )

    connection_mode = models.CharField(
        max_length=8,
        blank=True,
        choices=MODE_TITLES,
        help_text="How pooled sites may connect through home routers. Empty until an administrator has chosen.",
    )
    relay_urls = models.CharField(
        "relays",
        max_length=1000,
        blank=True,
        help_text="The URLs of iroh relays that replace the public ones, separated by commas.",
    )

    mail_host = models.CharField(
        "mail server",
        max_length=255,
        blank=True,
        help_text="The host name of the SMTP server through which the site sends mail.",
    )
    mail_port = models.PositiveIntegerField(default=587, help_text="The port of the SMTP server.")
    mail_tls = models.BooleanField(
        "mail over TLS",
        default=True,
        help_text="Whether the connection to the SMTP server is encrypted with TLS.",
    )
    mail_user = models.CharField(max_length=255, blank=True, help_text="The user name for the SMTP server.")
    mail_password = models.BinaryField(
        null=True, blank=True, help_text="The password for the SMTP server, encrypted with the site's key."
    )
    mail_from = models.CharField(
        "sender of mail", max_length=255, blank=True, help_text="The sender address of the site's mail."
    )

    apprise_schemes = models.CharField(
        "allowed Apprise schemes",
        max_length=1000,
        blank=True,
        help_text="The Apprise URL schemes that people may use for their notification channels.",
    )

    login_issuer = models.CharField(
        "login provider",
        max_length=500,
        blank=True,
        help_text="The issuer URL of the OpenID Connect provider for single sign-on. Empty: no single sign-on.",
    )
    login_name = models.CharField(
        "name of the login provider",
        max_length=100,
        blank=True,
        help_text="The name of the OpenID Connect provider on the login page.",
    )
    login_client_id = models.CharField(
        "login client ID",
        max_length=255,
        blank=True,
        help_text="This site's client ID at the OpenID Connect provider.",
    )
    login_client_secret = models.BinaryField(
        null=True,
        blank=True,
        help_text="This site's client secret at the OpenID Connect provider, encrypted with the site's key.",
    )
    login_scope = models.CharField(
        "login scopes",
        max_length=255,
        blank=True,
        help_text="The scopes that the site requests from the OpenID Connect provider, separated by spaces.",
    )
    login_groups = models.CharField(
        "roles by login group",
        max_length=4000,
        blank=True,
        help_text="Rules that give roles and teams to the provider's groups, such as admins=admin; *=deployer.",
    )
    login_groups_claim = models.CharField(
        max_length=100,
        blank=True,
        help_text="The name of the OpenID Connect claim that lists a person's groups.",
    )

    class Meta:
        verbose_name = verbose_name_plural = "site settings"

    def __str__(self) -> str:
        return "the settings of this site"
