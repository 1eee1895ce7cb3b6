"""Which port `open`, `publish` and `service-token new` mean when the command names none."""

from types import SimpleNamespace

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.addresses.open import resolve_allocation_and_port


def site_with(**exposed):
    rows = [{"name": f"shop.{name}", "service": name, "exposed": ports} for name, ports in exposed.items()]
    return SimpleNamespace(call=lambda *_: {"Allocations": rows})


def test_open_prefers_a_web_port_over_a_database_port():
    assert resolve_allocation_and_port(
        site_with(db=[5432], web=[22, 8080], mailer=[]), "shop", (), guess=True
    ) == (
        "web",
        8080,
    )


def test_publishing_commands_do_not_guess_among_several_services():
    with pytest.raises(Refusal, match="several services"):
        resolve_allocation_and_port(site_with(web=[], adminer=[8080]), "shop", ())
    assert resolve_allocation_and_port(site_with(web=[22, 8080]), "shop", ()) == ("web", 8080)


def test_named_allocation_resolves_to_its_only_port():
    assert resolve_allocation_and_port(site_with(db=[5432], web=[8080]), "shop", ("db",)) == ("db", 5432)


def test_two_web_servers_require_an_explicit_choice():
    with pytest.raises(Refusal) as refused:
        resolve_allocation_and_port(site_with(db=[5432], web=[8080], admin=[80]), "shop", ())
    assert refused.value.hint.endswith("web 8080, admin 80")
