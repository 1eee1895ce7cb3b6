"""Behaviors that read and change the site's settings."""

from typing import Literal

from pydantic import Field

from dmsweb.site.services import change_site_settings
from dmsweb.site.values import SETTINGS, EffectiveSettings, is_set_by_environment
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.selectors import get_own_site_name

GET, SET = "/dms/site/settings/get", "/dms/site/settings/set"


class SiteSettingsRequest(Message):
    """The settings to change. A field that is left out keeps its value, and an empty text removes it."""

    name: str | None = Field(None, description="The name of the site, which is that of its first machine.")
    address: str | None = Field(None, description="Others reach the site there: https://dms.example.org.")
    apps_domain: str | None = Field(None, description="Services have their names below it: apps.example.org.")
    connection_mode: Literal["anywhere", "direct", "off"] | None = Field(
        None, description="How pooled sites may connect through home routers."
    )
    relay_urls: str | None = Field(
        None, description="Relays that replace the public ones, with commas between."
    )
    mail_host: str | None = Field(
        None, description="The SMTP server. Another one removes the stored password."
    )
    mail_port: int | None = Field(None, ge=1, le=65_535)
    mail_tls: bool | None = Field(None, description="STARTTLS; on port 465, TLS from the start.")
    mail_user: str | None = None
    mail_password: str | None = None
    mail_from: str | None = None
    apprise_schemes: str | None = Field(
        None, description="The schemes of Apprise that members may use for notices: slack, tgram."
    )
    login_issuer: str | None = Field(
        None, description="The OpenID Connect provider. Another one removes the stored client secret."
    )
    login_name: str | None = Field(None, description="The provider's name on the login page.")
    login_client_id: str | None = None
    login_client_secret: str | None = None
    login_scope: str | None = None
    login_groups: str | None = Field(None, description="Roles and teams by group: admins=admin; *=deployer.")
    login_groups_claim: str | None = None
    through: str | None = Field(
        None,
        max_length=300,
        description="The host at which the caller reaches the site; it stays open. Default: the former address.",
    )


class SiteSetting(Message):
    """One setting as it counts."""

    value: bool | int | str = Field(description="A password or a secret is (set) or empty.")
    variable: str = Field(description="The environment variable that overrides the stored value, if any.")
    from_environment: bool = Field(description="The environment decides it, so no request can change it.")


class SiteSettingsResponse(Message):
    """The settings of the site, without passwords."""

    name: str
    earlier_address: str = Field(
        description="The site still answers there, because the address was changed there."
    )
    settings: dict[str, SiteSetting]


def _build_settings_response() -> SiteSettingsResponse:
    values = EffectiveSettings()
    by_name = {
        name: SiteSetting(
            value=("(set)" if values.has(name) else "") if setting.secret else values[name],
            variable=setting.variable,
            from_environment=is_set_by_environment(name),
        )
        for name, setting in SETTINGS.items()
    }
    earlier = "" if is_set_by_environment("address") else values.row.earlier_address
    return SiteSettingsResponse(name=get_own_site_name(), earlier_address=earlier, settings=by_name)


@behavior(GET, request=Empty, response=SiteSettingsResponse)
def site_settings_get(call: Call, request: Empty) -> SiteSettingsResponse:
    """Return the site's name, address, domain of services, mail server and login provider, and where each is set."""
    return _build_settings_response()


@behavior(
    SET,
    request=SiteSettingsRequest,
    response=SiteSettingsResponse,
    changes=True,
    audit="change the settings of the site",
)
def site_settings_set(call: Call, request: SiteSettingsRequest) -> SiteSettingsResponse:
    """Change settings of the site: all that the request names or, after an error, none."""
    changes = request.model_dump(exclude_none=True, exclude={"name", "through"})
    change_site_settings(call, changes, name=request.name, through=request.through)
    return _build_settings_response()
