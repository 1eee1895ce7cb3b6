"""Behaviors that read and change the site's settings, and how pooled sites connect through home routers."""

from typing import Literal

from pydantic import Field

from dmsweb.site.services import change_site_settings
from dmsweb.site.values import SETTINGS, EffectiveSettings, is_set_by_environment
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.models import Peer
from node.peers.rules.consent import GET_CONNECTION, SET_CONNECTION
from node.peers.services.endpoint import load_endpoint_settings, read_endpoint_status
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


class ConnectionRequest(Message):
    """The owner's answer to the question of consent. A field that is left out keeps its value."""

    mode: Literal["anywhere", "direct", "off"] | None = Field(
        None, alias="Mode", description="anywhere uses relays if necessary; direct uses no third party."
    )
    relay_urls: list[str] | None = Field(
        None, alias="RelayURLs", max_length=16, description="Relays that replace the public ones."
    )


class OpenConnection(Message):
    """An open connection to another site."""

    did: str = Field(alias="DID")
    name: str = Field(alias="Name")
    path: str = Field(alias="Path", description="direct or relayed.")
    rtt_ms: int = Field(alias="RTTMilliseconds")


class ConnectionResponse(Message):
    """The owner's consent, and the state of the site's iroh endpoint."""

    mode: str = Field(alias="Mode", description="anywhere, direct or off; empty until somebody has answered.")
    relay_urls: list[str] = Field(alias="RelayURLs", description="The relays that replace the public ones.")
    state: str = Field(alias="State", description="off, starting, up or down.")
    detail: str = Field(alias="Detail", description="Why the endpoint is down.")
    relay: str = Field(alias="Relay", description="The relay through which the site can be reached now.")
    addresses: list[str] = Field(alias="Addresses", description="The endpoint's UDP addresses, as IP:PORT.")
    connections: list[OpenConnection] = Field(alias="Connections")


def _build_connection_response() -> ConnectionResponse:
    settings, status = load_endpoint_settings(), read_endpoint_status()
    connections = [
        OpenConnection(did=peer.did, name=str(peer), path=connection.path, rtt_ms=connection.rtt_ms)
        for peer in Peer.objects.exclude(endpoint_key="")
        if (connection := status.connections.get(peer.endpoint_key))
    ]
    return ConnectionResponse(
        mode=settings.mode.value,
        relay_urls=list(settings.relay_urls),
        state=status.state.value,
        detail=status.detail,
        relay=status.address.relay_url if status.address else "",
        addresses=list(status.address.direct_addresses) if status.address else [],
        connections=connections,
    )


@behavior(GET_CONNECTION, request=Empty, response=ConnectionResponse)
def connection_get(call: Call, request: Empty) -> ConnectionResponse:
    """Show how pooled sites may connect to this one, and which of them are connected directly or through a relay."""
    return _build_connection_response()


@behavior(
    SET_CONNECTION,
    request=ConnectionRequest,
    response=ConnectionResponse,
    changes=True,
    audit="change how pooled sites connect[: {Mode}]",
)
def connection_set(call: Call, request: ConnectionRequest) -> ConnectionResponse:
    """Give, change or withdraw the consent to connections through home routers, or name other relays."""
    changes: dict[str, str] = {}
    if request.mode is not None:
        changes["connection_mode"] = request.mode
    if request.relay_urls is not None:
        changes["relay_urls"] = ",".join(request.relay_urls)
    change_site_settings(call, changes, name=None, through=None)
    return _build_connection_response()
