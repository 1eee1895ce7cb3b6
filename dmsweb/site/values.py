"""The table of the site's settings, and the value that counts for each: the environment's, or else the stored one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.conf import settings

from capabilities.key import custody
from dmsweb.env import env_text
from node.models import SiteSettings
from node.site.selectors import load_site_settings

Value = str | int | bool
PURPOSE: Final = b"dms:site-setting:1"


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting. `name` is its field in `SiteSettings`, and `variable` overrides that field.

    `read_into`: the Django setting that has the variable's value. `leader`: the setting without which this one means
    nothing. If the environment sets the leader, no stored value counts, so a stored password never goes to its server.
    """

    name: str
    variable: str
    read_into: str = ""
    leader: str = ""
    default: str = ""
    secret: bool = False


SETTINGS: Final = {
    one.name: one
    for one in (
        Setting("address", "DMS_PUBLIC_URL", "DMS_PUBLIC_URL"),
        Setting("apps_domain", "DMS_APPS_DOMAIN", "DMS_APPS_DOMAIN"),
        Setting("mail_host", "DMS_EMAIL_HOST", "EMAIL_HOST"),
        Setting("mail_port", "DMS_EMAIL_PORT", "EMAIL_PORT", "mail_host"),
        Setting("mail_tls", "DMS_EMAIL_TLS", "EMAIL_USE_TLS", "mail_host"),
        Setting("mail_user", "DMS_EMAIL_USER", "EMAIL_HOST_USER", "mail_host"),
        Setting("mail_password", "DMS_EMAIL_PASSWORD", "EMAIL_HOST_PASSWORD", "mail_host", secret=True),
        Setting("mail_from", "DMS_EMAIL_FROM", "DEFAULT_FROM_EMAIL", "mail_host"),
        Setting("apprise_schemes", "DMS_APPRISE_SCHEMES", "DMS_APPRISE_SCHEMES"),
        Setting("login_issuer", "DMS_OIDC_ISSUER"),
        Setting("login_name", "DMS_OIDC_NAME", leader="login_issuer", default="single sign-on"),
        Setting("login_client_id", "DMS_OIDC_CLIENT_ID", leader="login_issuer"),
        Setting("login_client_secret", "DMS_OIDC_CLIENT_SECRET", leader="login_issuer", secret=True),
        Setting("login_scope", "DMS_OIDC_SCOPE", leader="login_issuer", default="openid profile email"),
        Setting("login_groups", "DMS_OIDC_GROUPS", leader="login_issuer"),
        Setting("login_groups_claim", "DMS_OIDC_GROUPS_CLAIM", leader="login_issuer", default="groups"),
        Setting(
            "login_omits_empty_groups",
            "DMS_OIDC_OMITS_EMPTY_GROUPS",
            "OIDC_OMITS_EMPTY_GROUPS",
            "login_issuer",
        ),
    )
}


def from_environment(name: str) -> bool:
    """Say whether the environment decides a setting."""
    one = SETTINGS[name]
    return bool(env_text(one.variable)) or (bool(one.leader) and from_environment(one.leader))


class Values:
    """The settings as they count at the moment when this object is made."""

    def __init__(self, row: SiteSettings | None = None) -> None:
        self.row = row or load_site_settings()

    def __getitem__(self, name: str) -> Value:
        """Return the value of a setting; a secret in the clear."""
        one = SETTINGS[name]
        found: Value
        if from_environment(name):
            found = getattr(settings, one.read_into) if one.read_into else env_text(one.variable)
        elif one.secret:
            sealed = getattr(self.row, name)
            found = custody.unseal_secret(bytes(sealed), PURPOSE).decode() if sealed else ""
        else:
            found = getattr(self.row, name)
        return one.default if found == "" else found

    def text(self, name: str) -> str:
        """Return the value of a setting as a text."""
        return str(self[name])

    def has(self, name: str) -> bool:
        """Say whether a setting has a value, without opening a secret."""
        return bool(self[name] if from_environment(name) else getattr(self.row, name))
