"""Changes of the site's settings: all that a request names, or none."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from django.conf import settings
from django.db import transaction

from capabilities.key import custody
from capabilities.rules.refusal import Reason, Refusal
from dmsweb.proxy.rules.hosts import service_named, split
from dmsweb.site.rules import checked
from dmsweb.site.values import PURPOSE, SETTINGS, Value, Values, from_environment
from node.actors.registry import Call
from node.capability.services import capability_set
from node.models import Node, SiteSettings
from node.site.rules import PublicNames, extract_address_host
from node.site.selectors import load_site_settings

SECRET_MAX: Final = 2_000


def settings_change(
    call: Call, wanted: Mapping[str, Value], *, name: str | None, through: str | None
) -> None:
    """Store the `wanted` settings and the site's `name`. Raise Refusal with every fault, and change nothing then.

    `through` is the host at which the caller reaches the site. No change closes it.
    """
    if not call.is_root:
        raise Refusal(
            "not_authorized",
            "the settings decide who can log in, so only an administrator may change them",
            status=403,
            hint="ask an administrator",
            capability="/",
        )
    with transaction.atomic():
        # The node's row is the lock: of two changes at once, the second waits for the first.
        Node.objects.select_for_update(of=("self",), no_key=True).get(pk=call.node.pk)
        row, before = load_site_settings(), load_site_settings()
        reasons = [reason for key, value in wanted.items() for reason in _take(row, key, value)]
        _forget_secrets(row, before, wanted)
        if "address" in wanted:
            row.earlier_address = _earlier(row, before, through)
        reasons = reasons or _faults(row, wanted, through)
        try:
            capability_set(call, name=name)
        except Refusal as refusal:
            reasons += [Reason("name", one.message, "name", hint=one.hint) for one in refusal.reasons]
        if reasons:
            detail = "; ".join(f"{reason.path}: {reason.message}" for reason in reasons)
            raise Refusal(
                "invalid_settings", detail, status=422, hint=reasons[0].hint, reasons=tuple(reasons)
            )
        if wanted:
            row.save()


def _take(row: SiteSettings, name: str, value: Value) -> list[Reason]:
    """Put one value into the row, or return its fault."""
    setting = SETTINGS[name]
    if from_environment(name):
        variable = setting.variable
        if setting.leader and from_environment(setting.leader):
            variable = SETTINGS[setting.leader].variable
        hint = f"change it there, or remove {variable} and restart the site"
        return [Reason("environment", "the environment decides this setting", name, hint=hint)]
    if not isinstance(value, str):
        setattr(row, name, value)
        return []
    most = getattr(SiteSettings._meta.get_field(name), "max_length", None) or SECRET_MAX
    try:
        text = checked(name, value if setting.secret else value.strip(), most)
    except Refusal as refusal:
        return [Reason("value", refusal.detail, name, hint=refusal.hint)]
    if setting.secret:
        setattr(row, name, custody.seal_secret(text.encode(), PURPOSE) if text else None)
    else:
        setattr(row, name, text)
    return []


def _forget_secrets(row: SiteSettings, before: SiteSettings, wanted: Mapping[str, Value]) -> None:
    """Remove the secret of a server that was replaced. Otherwise the new server would learn it."""
    for one in SETTINGS.values():
        if one.secret and one.name not in wanted and getattr(row, one.leader) != getattr(before, one.leader):
            setattr(row, one.name, None)


def _earlier(row: SiteSettings, before: SiteSettings, through: str | None) -> str:
    """Return the stored address that has to stay open, because the caller uses it or may do so."""
    others = [one for one in (before.address, before.earlier_address) if one and one != row.address]
    if through is not None:
        others = [one for one in others if extract_address_host(one) == split(through)[0]]
    return others[0] if others else ""


def _faults(row: SiteSettings, wanted: Mapping[str, Value], through: str | None) -> list[Reason]:
    """Return the faults that only show between several settings."""
    found, values = [], Values(row)
    if "login_issuer" in wanted and values.has("login_issuer") and not values.has("login_client_id"):
        hint = "give the one that the provider has registered for this site"
        found.append(Reason("value", "a provider needs a client id", "login_client_id", hint=hint))
    own = [*settings.ALLOWED_HOSTS, *PublicNames(row.address, row.earlier_address).hosts]
    if "apps_domain" in wanted and through and service_named(through, row.apps_domain, own):
        said = f"{split(through)[0]}, where you reach the site, would become the name of a service"
        found.append(
            Reason("value", said, "apps_domain", hint="choose another domain, or set the address first")
        )
    return found
