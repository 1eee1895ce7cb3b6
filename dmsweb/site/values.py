"""The table of the site's settings, and the value that counts for each: the environment's, or else the stored one."""

from dataclasses import dataclass
from typing import Final

from django.conf import settings

from capabilities.key import custody
from dmsweb.env import env_text
from node.models import SiteSettings
from node.site.selectors import load_site_settings

SettingValue = str | int | bool
PURPOSE: Final = b"dms:site-setting:1"


@dataclass(frozen=True, slots=True)
class SettingDefinition:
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
    setting.name: setting
    for setting in (
        SettingDefinition("address", "DMS_PUBLIC_URL", "DMS_PUBLIC_URL"),
        SettingDefinition("apps_domain", "DMS_APPS_DOMAIN", "DMS_APPS_DOMAIN"),
        # No variable sets the mode, because only a person can consent.
        SettingDefinition("connection_mode", variable=""),
        SettingDefinition("relay_urls", "DMS_RELAY_URLS"),
        SettingDefinition("mail_host", "DMS_EMAIL_HOST", "DMS_EMAIL_HOST"),
        SettingDefinition("mail_port", "DMS_EMAIL_PORT", "DMS_EMAIL_PORT", "mail_host"),
        SettingDefinition("mail_tls", "DMS_EMAIL_TLS", "DMS_EMAIL_TLS", "mail_host"),
        SettingDefinition("mail_user", "DMS_EMAIL_USER", "DMS_EMAIL_USER", "mail_host"),
        SettingDefinition(
            "mail_password", "DMS_EMAIL_PASSWORD", "DMS_EMAIL_PASSWORD", "mail_host", secret=True
        ),
        SettingDefinition("mail_from", "DMS_EMAIL_FROM", "DEFAULT_FROM_EMAIL", "mail_host"),
        SettingDefinition("apprise_schemes", "DMS_APPRISE_SCHEMES", "DMS_APPRISE_SCHEMES"),
        SettingDefinition("login_issuer", "DMS_OIDC_ISSUER"),
        SettingDefinition("login_name", "DMS_OIDC_NAME", leader="login_issuer", default="single sign-on"),
        SettingDefinition("login_client_id", "DMS_OIDC_CLIENT_ID", leader="login_issuer"),
        SettingDefinition(
            "login_client_secret", "DMS_OIDC_CLIENT_SECRET", leader="login_issuer", secret=True
        ),
        SettingDefinition(
            "login_scope", "DMS_OIDC_SCOPE", leader="login_issuer", default="openid profile email"
        ),
        SettingDefinition("login_groups", "DMS_OIDC_GROUPS", leader="login_issuer"),
        SettingDefinition(
            "login_groups_claim", "DMS_OIDC_GROUPS_CLAIM", leader="login_issuer", default="groups"
        ),
    )
}


def is_set_by_environment(name: str) -> bool:
    """Say whether the environment decides a setting."""
    setting = SETTINGS[name]
    return bool(env_text(setting.variable)) or (
        bool(setting.leader) and is_set_by_environment(setting.leader)
    )


class EffectiveSettings:
    """The settings as they count at the moment when this object is made."""

    def __init__(self, row: SiteSettings | None = None) -> None:
        self.row = row or load_site_settings()

    def __getitem__(self, name: str) -> SettingValue:
        """Return the value of a setting; a secret in the clear."""
        setting = SETTINGS[name]
        value: SettingValue
        if is_set_by_environment(name):
            value = getattr(settings, setting.read_into) if setting.read_into else env_text(setting.variable)
        elif setting.secret:
            sealed = getattr(self.row, name)
            value = custody.unseal_secret(bytes(sealed), PURPOSE).decode() if sealed else ""
        else:
            value = getattr(self.row, name)
        return setting.default if value == "" else value

    def text(self, name: str) -> str:
        """Return the value of a setting as a text."""
        return str(self[name])

    def has(self, name: str) -> bool:
        """Say whether a setting has a value, without opening a secret."""
        return bool(self[name] if is_set_by_environment(name) else getattr(self.row, name))
