"""The site's identity provider: that of the environment, or else the stored one."""

from dataclasses import dataclass

from allauth.socialaccount.models import SocialApp
from django.conf import settings

from dmsweb.accounts.rules.claims import GroupRule, parse_group_rules
from dmsweb.site.values import EffectiveSettings, is_set_by_environment

PROVIDER = "oidc"


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """The `rules` for the provider's groups, and the `claim` that has them."""

    rules: tuple[GroupRule, ...]
    claim: str


def load_login_provider_name() -> str:
    """Return the provider's name for the login page; empty if the site has none."""
    if settings.OIDC_NAME:
        return str(settings.OIDC_NAME)
    values = EffectiveSettings()
    return values.text("login_name") if values.has("login_issuer") else ""


def load_group_settings() -> GroupSettings:
    """Return what the provider's groups mean at this site."""
    if settings.OIDC_NAME:
        return GroupSettings(settings.OIDC_GROUPS, settings.OIDC_GROUPS_CLAIM)
    values = EffectiveSettings()
    rules = parse_group_rules(values.text("login_groups"))
    return GroupSettings(rules, values.text("login_groups_claim"))


def find_stored_social_app() -> SocialApp | None:
    """Return the stored provider as django-allauth describes one. That library finds the environment's by itself."""
    if is_set_by_environment("login_issuer") or not (values := EffectiveSettings()).has("login_issuer"):
        return None
    return SocialApp(
        provider="openid_connect",
        provider_id=PROVIDER,
        name=values.text("login_name"),
        client_id=values.text("login_client_id"),
        secret=values.text("login_client_secret"),
        settings={"server_url": values.text("login_issuer"), "scope": values.text("login_scope").split()},
    )
