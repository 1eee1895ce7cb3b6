"""Revoked tokens and ended agreements between sites."""

import pytest

from capabilities.models import Token
from capabilities.rules.refusal import Refusal
from tests.support.simulation.ensembles import make_service

HELLO = "/public/hello"


def say_hello(site, other):
    return site.invoke("/dms/node/peers/invoke", Dest=other.url, Behavior=HELLO)


def revoke_tokens(site, subject, path):
    """Revoke what a site has granted another one for a path, and return the last response."""
    with site:
        rows = [
            row
            for row in Token.objects.filter(subject=subject.did, revoked_at=None)
            if path in row.capabilities
        ]
    return [site.invoke("/dms/cap/revoke", ID=row.pk) for row in rows][-1]


def test_revocation_by_an_organisation_reaches_a_site_that_was_down(world):
    site, member, organisation = (world.add_site(name) for name in ("site", "member", "organisation"))
    for guest in (site, member):
        organisation.invite(guest)
    trust = site.invoke("/dms/cap/grant", Subject=organisation.did, Capabilities=["/public"])
    site.invoke("/dms/cap/require/anchor", Token=trust["Token"])
    membership = organisation.invoke("/dms/cap/grant", Subject=member.did, Capabilities=["/public"])
    member.invoke("/dms/cap/provide/anchor", Token=membership["Token"])
    assert say_hello(member, site)["Payload"]["DID"]["uri"] == site.did

    # The site must ask for what it has missed, because the organisation may try again much later.
    world.network.intercept("/dms/cap/revoke/broadcast", lose=True)
    site.stop()
    revoke_tokens(organisation, member, "/public")
    world.run_for(5)
    site.start()
    world.run_for(2)

    with pytest.raises(Refusal, match="may not invoke /public/hello"):
        say_hello(member, site)


def test_revocation_spares_running_work_and_the_end_of_the_agreement_stops_it(world):
    home, pc = world.add_pool("home", "pc")
    service = home.deploy(make_service(on=pc))
    service.wait_for("Running")

    response = revoke_tokens(pc, home, "/dms/deployment")

    assert any("keeps its access to it" in way["Through"] for way in response["Ways"])
    assert not home.invoke("/dms/node/deployment/plan", Ensemble=make_service(on=pc))["placeable"]
    world.run_for(6)
    assert service.running

    pc.invoke("/dms/node/peers/end", DID=home.did)
    service.wait_for("Failed")
    assert not pc.engine.running
