"""Changes of the site's settings: all that a request names, or none."""

from collections.abc import Mapping
from typing import Final

from django.conf import settings
from django.db import transaction

from capabilities.key import custody
from capabilities.rules.refusal import Reason, Refusal
from dmsweb.addresses.rules.hosts import find_service_name_in_host, split_host_header
from dmsweb.site.rules import validate_site_setting
from dmsweb.site.values import PURPOSE, SETTINGS, EffectiveSettings, SettingValue, is_set_by_environment
from node.actors.registry import Call
from node.models import Node, SiteSettings
from node.peers.services.endpoint import reload_endpoint
from node.profile.services import capability_set
from node.site.rules import PublicNames, extract_address_host
from node.site.selectors import load_site_settings

SECRET_MAX: Final = 2_000


def change_site_settings(
    call: Call, changes: Mapping[str, SettingValue], *, name: str | None, through: str | None
) -> None:
    """Store the `changes` settings and the site's `name`. Raise Refusal with every fault, and change nothing then.

    `through` is the host at which the caller reaches the site. No change closes it.
    """
    if not call.is_root:
        raise Refusal(
            "not_authorized",
            "the settings decide who can log in and connect, so only an administrator may change them",
            status=403,
            hint="ask an administrator",
            capability="/",
        )
    with transaction.atomic():
        # The node's row is the lock: of two changes at once, the second waits for the first.
        Node.objects.select_for_update(of=("self",), no_key=True).get(pk=call.node.pk)
        row, before = load_site_settings(), load_site_settings()
        reasons = [reason for key, value in changes.items() for reason in _apply_value(row, key, value)]
        _forget_secrets(row, before, changes)
        if "address" in changes:
            row.earlier_address = _choose_earlier_address(row, before, through)
        reasons = reasons or _list_conflicts(row, changes, through)
        try:
            capability_set(call, name=name)
        except Refusal as refusal:
            reasons += [
                Reason("name", problem.message, "name", hint=problem.hint) for problem in refusal.reasons
            ]
        if reasons:
            detail = "; ".join(f"{reason.path}: {reason.message}" for reason in reasons)
            raise Refusal(
                "invalid_settings", detail, status=422, hint=reasons[0].hint, reasons=tuple(reasons)
            )
        if changes:
            row.save()
        if "connection_mode" in changes or "relay_urls" in changes:
            reload_endpoint()


def _apply_value(row: SiteSettings, name: str, value: SettingValue) -> list[Reason]:
    """Put one value into the row, or return its fault."""
    setting = SETTINGS[name]
    if is_set_by_environment(name):
        variable = setting.variable
        if setting.leader and is_set_by_environment(setting.leader):
            variable = SETTINGS[setting.leader].variable
        hint = f"change it there, or remove {variable} and restart the site"
        return [Reason("environment", "the environment decides this setting", name, hint=hint)]
    if not isinstance(value, str):
        setattr(row, name, value)
        return []
    max_length = getattr(SiteSettings._meta.get_field(name), "max_length", None) or SECRET_MAX
    try:
        text = validate_site_setting(name, value if setting.secret else value.strip(), max_length)
    except Refusal as refusal:
        return [Reason("value", refusal.detail, name, hint=refusal.hint)]
    if setting.secret:
        setattr(row, name, custody.seal_secret(text.encode(), PURPOSE) if text else None)
    else:
        setattr(row, name, text)
    return []


def _forget_secrets(row: SiteSettings, before: SiteSettings, changes: Mapping[str, SettingValue]) -> None:
    """Remove the secret of a server that was replaced. Otherwise the new server would learn it."""
    for setting in SETTINGS.values():
        if (
            setting.secret
            and setting.name not in changes
            and getattr(row, setting.leader) != getattr(before, setting.leader)
        ):
            setattr(row, setting.name, None)


def _choose_earlier_address(row: SiteSettings, before: SiteSettings, through: str | None) -> str:
    """Return the stored address that has to stay open, because the caller uses it or may do so."""
    others = [
        address for address in (before.address, before.earlier_address) if address and address != row.address
    ]
    if through is not None:
        others = [
            address for address in others if extract_address_host(address) == split_host_header(through)[0]
        ]
    return others[0] if others else ""


def _list_conflicts(
    row: SiteSettings, changes: Mapping[str, SettingValue], through: str | None
) -> list[Reason]:
    """Return the faults that only show between several settings."""
    reasons, values = [], EffectiveSettings(row)
    if "login_issuer" in changes and values.has("login_issuer") and not values.has("login_client_id"):
        hint = "give the one that the provider has registered for this site"
        reasons.append(Reason("value", "a provider needs a client id", "login_client_id", hint=hint))
    own = [*settings.ALLOWED_HOSTS, *PublicNames(row.address, row.earlier_address).hosts]
    if "apps_domain" in changes and through and find_service_name_in_host(through, row.apps_domain, own):
        message = (
            f"{split_host_header(through)[0]}, where you reach the site, would become the name of a service"
        )
        reasons.append(
            Reason("value", message, "apps_domain", hint="choose another domain, or set the address first")
        )
    return reasons
