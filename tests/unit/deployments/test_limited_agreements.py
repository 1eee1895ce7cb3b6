"""After the upgrade, an agreement admits only the third sites that have already run work here."""

import time
from importlib import import_module
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities import selectors
from capabilities.models import Anchor
from capabilities.services import ensure_peer_identity
from deployments.bids.services.rounds import REQUEST
from deployments.models import UsageHour
from dmsweb.setup.upgraded import SIGNS
from node.peers.rules.invitations import TOPICS
from node.peers.rules.membership import MEMBER_CAPABILITIES
from node.peers.selectors.agreements import has_portable_delegation
from tests.support.node.fake_site import FakeSite
from tests.support.node.invitations import END, accept_invitation, create_invitation, invoke
from tests.support.node.messaging import create_local_site
from tests.support.node.pools import send_with_token

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def test_only_a_site_that_has_run_work_here_keeps_its_access_until_the_owner_removes_it(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    friend, worker, visitor = FakeSite(name="friend"), FakeSite(name="worker"), FakeSite(name="visitor")
    with create_local_site() as here:

        def is_admitted(site: FakeSite) -> bool:
            token = friend.token(site.did, *MEMBER_CAPABILITIES, topics=TOPICS, depth=1)
            hello = {"Time": time.time_ns(), "Record": site.record().document()}
            return "DID" in send_with_token(here, site, token, "/public/hello", hello)

        link = create_invitation(here, Can=["/dms/deployment"], Want=["/dms/deployment"])
        granted = friend.token(here.node.identity.did, *link.asks, topics=TOPICS, depth=1)
        accept_invitation(here, link, friend, token=granted)
        Anchor.objects.update(scope="")
        selectors.clear_context_cache()
        assert is_admitted(worker) and is_admitted(visitor)
        UsageHour.objects.create(node=here.node, owner=ensure_peer_identity(worker.did), hour=timezone.now())

        migration = import_module("deployments.migrations.0080_agreements_cover_two_sites")
        migration.limit_agreements(apps, SimpleNamespace(connection=connection))

        assert is_admitted(worker) and not is_admitted(visitor) and not is_admitted(FakeSite())
        assert not has_portable_delegation(REQUEST, time.time_ns())
        access = {
            row["name"]: row["indirect_access"] for row in invoke(here.root, "/dms/node/peers/list")["Peers"]
        }
        assert access == {"friend": "", "visitor": "", "worker": "may use the agreement with friend"}
        assert list(SIGNS["admitted_sites"](timezone.now())) == ["worker"]

        invoke(here.root, END, DID=worker.did)
        assert not is_admitted(worker)
        assert not Anchor.objects.filter(kind="admitted").exists()
