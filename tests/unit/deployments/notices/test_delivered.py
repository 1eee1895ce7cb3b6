"""Each kind of notice, from its cause to real servers for mail and webhooks."""

import shutil
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone

from capabilities import services
from capabilities.models import Identity
from deployments.costs.services.budgets import send_budget_warnings
from deployments.engine.advance import deployment_advance
from deployments.machines.notice import sync_eviction_notices
from deployments.notices.alerts import notify_of_runtime_limits
from dmsweb.accounts.mail import SITE_BACKEND
from dmsweb.accounts.models import User
from dmsweb.backup import tasks as backups
from node.actors.invocation import invoke
from node.firewall.rules.policy import FirewallVerification
from node.firewall.services import record_firewall_verification
from node.hosts.services import announce_new_leader
from node.machines.services.gpus import record_gpu_fault
from node.models import Invitation, Leadership, Peer
from node.notices import alarms
from node.notices.alarms import notify_expiring_grants, notify_lost_sites
from node.notices.rules import NOTICE_KIND_INFO, Kind
from node.outside import OUTSIDE
from node.peers.rules.delivery import Unreachable
from node.peers.services.invitations import notify_of_invitation_use
from node.peers.services.peers import record_agreement_state
from node.workers.services import mark_lost_nodes, record_heartbeat
from tests.support.backups import set_up_repository
from tests.support.deployments import notice_causes, updates
from tests.support.deployments.billing import PartnerSite, make_charged_span
from tests.support.deployments.fake_provider import FakeProvider, register_provider
from tests.support.deployments.notice_causes import (
    ALWAYS,
    complete_task,
    crash_allocation,
    make_single_ensemble,
    start_job,
)
from tests.support.node.fake_site import make_reachable
from tests.support.node.hardware import CARD, GIB, FixedProbe, make_node, make_usage
from tests.support.node.messaging import LocalSite
from tests.support.node.notices import run_worker
from tests.support.receivers import HOST, MailReceiver, WebhookReceiver
from workers.tasks import monitor, peers
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = pytest.mark.ci

DAY_S = 86_400


def ask(who: Identity, path: str, **members: Any) -> dict[str, Any]:
    return invoke(identity=who, path=path, payload=members, source="web").wire()


def trouble_with_work(site: LocalSite) -> None:
    """Cause each notice about a deployment once: all for `person`, but that for `root` with whom one is shared."""
    first = start_job(site, make_single_ensemble(resources=notice_causes.WHOLE_NODE))
    waiting = start_job(site, make_single_ensemble() | {"max_runtime": "10h"}, queue=True)
    complete_task(first)
    deployment_advance(waiting.pk, has_room=True)
    updates.run_until_settled(waiting)
    notify_of_runtime_limits(timezone.now() + timedelta(hours=9))
    crash_allocation(start_job(site, make_single_ensemble()))
    crash_allocation(start_job(site, make_single_ensemble("service", **ALWAYS)), times=9)
    shared = notice_causes.badly_updated(site)
    ask(site.person, "/dms/node/deployment/share", ID=shared.pk, With="root", Level="see")
    ask(site.root, "/dms/node/drain", Move=True)
    site.node.refresh_from_db()
    assert shared.pk in sync_eviction_notices(site.node, timezone.now())
    updates.run_until_settled(shared)
    notice_causes.news()


def trouble_with_site(site: LocalSite, patch: pytest.MonkeyPatch, folder: Path) -> None:
    """Cause each notice for operators once."""
    set_up_repository(folder)
    shutil.rmtree(folder)
    ask(site.root, "/dms/backup/start")
    backups.execute_backup_runs()
    patch.setattr(OUTSIDE, "probe", FixedProbe(make_usage(disk_free_bytes=GIB)))
    monitor.sample_hardware()
    record_heartbeat(lost := make_node(), timezone.now() - timedelta(minutes=2), starting=True)
    mark_lost_nodes(timezone.now() - timedelta(minutes=1))
    record_firewall_verification(site.node, FirewallVerification(False, "a guest has reached the host"))
    monitor.notify_of_problems()
    record_heartbeat(lost, timezone.now())
    monitor.notify_of_problems()
    record_gpu_fault(lost, CARD, "it has fallen off the bus")
    patch.setattr(alarms, "measure_periodic_delay_s", lambda: 600.0)
    alarms.notify_if_site_late()
    services.grant_capabilities(site.node.identity, site.person.did, ["/public"], timedelta(days=100))
    notify_expiring_grants(timezone.now() + timedelta(days=90))
    there = FakeProvider()
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    with make_reachable(there.other):
        register_provider(site, there)
        peers.greet_peer(Peer.objects.get().pk)
    notify_lost_sites(timezone.now() + timedelta(minutes=5), with_lost_work=())
    record_agreement_state(Peer.objects.get(), has_ended=True)
    Leadership.objects.create(holder=site.node.peer_id, announced=lost.peer_id, since=timezone.now())
    announce_new_leader(site.node, timezone.now())


def news_of_money(site: LocalSite) -> None:
    """Cause a notice about a budget for `person`, and one about a contract and a statement for operators."""
    lab, before = PartnerSite(site.node), timezone.now() - timedelta(seconds=1)
    lab.sends(lab.proposal())
    make_charged_span(lab.did, before - timedelta(days=40), 3_600).save()
    lab.signs(lab.claim())
    make_charged_span(lab.did, before, 0, given=False, owner=site.person, per_s=0).save()
    ask(site.root, "/dms/node/cost/budget/set", For="person", Amount="1 EUR")
    send_budget_warnings(timezone.now())


def listen(site: LocalSite, hooks: WebhookReceiver) -> dict[str, str]:
    """Let both people take all kinds by mail and by webhook; return their signing secrets."""
    secrets = {}
    for who in (site.root, site.person):
        User.objects.filter(pk=who.user_id).update(email=f"{who}@example.org")
        secrets[who.name] = ask(who, "/dms/notice/channel/add", Name="hook", SecretURL=hooks.url)["Secret"]
        kinds = [kind for kind in Kind if who is site.root or not NOTICE_KIND_INFO[kind].operators]
        ask(who, "/dms/notice/channel/set", Name="mail", Kinds=kinds)
    return secrets


@pytest.mark.release
def test_each_notice_kind_is_delivered_after_an_outage_and_retries_keep_the_id(
    site: LocalSite, settings, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    settings.MAILERS = {"default": {"BACKEND": SITE_BACKEND}}
    settings.FIREWALL = False
    monkeypatch.setenv(ALLOWED_VARIABLE, HOST)
    with WebhookReceiver() as hooks, MailReceiver() as mails:
        ask(site.root, "/dms/site/settings/set", **mails.settings)
        secrets = listen(site, hooks)
        hooks.down()
        mails.down()
        trouble_with_work(site)
        settings.FIREWALL = True
        trouble_with_site(site, monkeypatch, tmp_path / "repository")
        news_of_money(site)
        invitation = Invitation(did="did:key:link", created_by=site.root, created_at=timezone.now())
        notify_of_invitation_use(invitation, "lena has joined", "/lending/")
        run_worker()

        # The servers come back and read what arrives, but do not confirm it at first.
        hooks.status, mails.reply = 503, "451 later"
        hooks.up()
        mails.up()
        run_worker(60)
        unconfirmed, unconfirmed_mails = list(hooks.got), list(mails.got)
        hooks.got.clear()
        mails.got.clear()
        hooks.status, mails.reply = 204, "250 OK"
        run_worker(3_600)
        run_worker(DAY_S)

    documents = [got.verified(secrets[got.document["data"]["to"]]) for got in hooks.got]
    assert sorted(one["type"] for one in documents) == sorted(Kind)
    assert unconfirmed
    assert {(got.id, got.body) for got in unconfirmed} <= {(got.id, got.body) for got in hooks.got}
    assert len(mails.got) == len(Kind)
    for data in (document["data"] for document in documents):
        (mail,) = (got for got in mails.got if data["id"] in got["Message-ID"])
        assert data["title"] in mail["Subject"]
        assert mail["To"] == f"{data['to']}@example.org"
    assert unconfirmed_mails
    assert {one["Message-ID"] for one in unconfirmed_mails} <= {one["Message-ID"] for one in mails.got}
    assert notice_causes.SECRET not in str(documents) + "".join(one.get_content() for one in mails.got)
