"""What operators are told: once while it lasts, and again after it was mended."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from django.test import Client
from django.utils import timezone

from capabilities import services
from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from node.firewall.rules.policy import FirewallVerification
from node.firewall.services import record_firewall_verification, set_firewall_waiver
from node.models import Peer
from node.notices import alarms
from node.notices.models import Notice
from node.notices.rules import CertificateValidity, compute_disk_used_percent
from node.outside import OUTSIDE
from node.peers.rules.delivery import Unreachable
from node.peers.services.peers import upsert_peer
from node.workers.services import mark_lost_nodes, mark_node_offline, record_heartbeat
from tests.support.deployments.fake_provider import FakeProvider, register_provider
from tests.support.node.fake_site import make_reachable
from tests.support.node.hardware import GIB, FixedProbe, make_node, make_usage
from tests.support.node.messaging import LocalSite, create_local_site
from tests.support.tls_proxy import TlsProxy, run_tls_proxy
from workers.probes import certificates
from workers.tasks import monitor, peers

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def told(here: LocalSite) -> list[str]:
    """Return the titles of the notices since the last call. Each is for the operator, and leads to a page."""
    rows = list(Notice.objects.filter(read_at=None).order_by("pk"))
    Notice.objects.update(read_at=timezone.now())
    client = Client()
    client.force_login(here.root.user)
    for row in rows:
        assert (row.to, client.get(row.path).status_code) == (here.root, 200)
    return [row.title for row in rows]


def test_lost_node_notifies_once_per_loss_and_stopped_node_never(here: LocalSite) -> None:
    node, stopped = make_node(), make_node("stopped")
    record_heartbeat(stopped, timezone.now(), starting=True)
    mark_node_offline(stopped, timezone.now())
    for _ in range(2):
        record_heartbeat(node, timezone.now(), starting=True)
        lost_at = timezone.now() + timedelta(minutes=1)
        mark_lost_nodes(lost_at)
        alarms.notify_lost_nodes(lost_at + timedelta(seconds=5))
        assert told(here) == []
        for minutes in (1, 2):
            alarms.notify_lost_nodes(lost_at + timedelta(minutes=minutes))
        assert told(here) == ["The node box is lost"]


@pytest.mark.parametrize(
    ("agreed", "silent_min", "has_work", "lost"),
    [(True, 1, False, False), (True, 4, False, True), (False, 4, False, False), (False, 1, True, True)],
)
def test_silent_site_is_reported_lost_only_if_this_site_depends_on_it(
    here: LocalSite, agreed: bool, silent_min: int, has_work: bool, lost: bool
) -> None:
    there = FakeProvider()
    there.other.answer = lambda envelope: {}
    with make_reachable(there.other):
        register_provider(here, there) if agreed else upsert_peer(there.other.record(), Peer.Via.HELLO)
        peer = Peer.objects.get()
        for returned in ([], [f"{peer} is back"]):
            there.other.failures = []
            peers.greet_peer(peer.pk)
            monitor.notify_of_problems()
            there.other.failures = [Unreachable("connect", "nobody listens")] * 99
            peers.greet_peer(peer.pk)
            for _ in range(2):
                later = timezone.now() + timedelta(minutes=silent_min)
                alarms.notify_lost_sites(later, with_lost_work=[peer.did] * has_work)
            assert told(here) == [*returned, f"The site {peer} is lost"] * lost


def test_disk_usage_hovering_around_the_threshold_sends_one_notice(
    here: LocalSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = []
    for percent in (84, 85, 83, 90, 79, 86):
        probe = FixedProbe(make_usage(disk_used_bytes=percent * GIB, disk_free_bytes=(100 - percent) * GIB))
        monkeypatch.setattr(OUTSIDE, "probe", probe)
        monitor.sample_hardware()
        found += told(here)
    assert found == ["The disk of here is 85 % full", "The disk of here is 86 % full"]
    assert compute_disk_used_percent(0, 0) == 0


def test_failing_firewall_notifies_unless_the_failure_is_accepted(here: LocalSite, settings) -> None:
    settings.FIREWALL, found = True, []
    for holds in (True, False, False, True, False, True):
        record_firewall_verification(
            here.node, FirewallVerification(holds, "" if holds else "a guest has reached the host")
        )
        monitor.notify_of_problems()
        found.append(len(told(here)))
    assert found == [0, 1, 0, 0, 1, 0]
    set_firewall_waiver(here.node, accepted=True, by=here.root)
    record_firewall_verification(here.node, FirewallVerification(False, "a guest has reached the host"))
    monitor.notify_of_problems()
    assert told(here) == []


@pytest.mark.parametrize(
    ("life_h", "left_h", "soon"),
    [(90 * 24, 29 * 24, False), (90 * 24, 14 * 24, True), (12, 3.5, False), (12, 2, True), (12, -1, True)],
)
def test_certificate_expires_soon_only_after_its_usual_renewal_time(
    life_h: float, left_h: float, soon: bool
) -> None:
    end = datetime(2026, 6, 1, tzinfo=UTC)
    assert (
        CertificateValidity(end - timedelta(hours=life_h), end).expires_soon(end - timedelta(hours=left_h))
        is soon
    )


def test_expiring_certificate_at_the_public_url_notifies_once(
    here: LocalSite, settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "NUMBERS", replace(NUMBERS, certificate_answer_s=5.0))
    for age, expected in ((timedelta(hours=1), 0), (timedelta(days=80), 1)):
        with run_tls_proxy(tmp_path, age=age) as proxy:
            settings.DMS_PUBLIC_URL = f"https://127.0.0.1:{proxy.port}"
            monitor.warn_of_expiring_certificates()
            monitor.warn_of_expiring_certificates()
        assert len(told(here)) == expected
    assert Notice.objects.get().title.startswith(f"The certificate of {settings.DMS_PUBLIC_URL} ends on ")
    assert certificates.fetch_certificate_validity(settings.DMS_PUBLIC_URL) is None


def test_own_certificate_validity_is_read_from_its_file(tmp_path: Path) -> None:
    validity = certificates.read_certificate_validity(TlsProxy(tmp_path, age=timedelta(days=80)).certificate)
    assert validity is not None
    assert validity.expires_soon(timezone.now())
    assert certificates.read_certificate_validity(tmp_path / "key.pem") is None


def test_expiring_grant_notifies_once(here: LocalSite) -> None:
    services.grant_capabilities(here.node.identity, here.person.did, ["/public"], timedelta(days=100))
    for days, expected in ((80, 0), (90, 1), (91, 0)):
        alarms.notify_expiring_grants(timezone.now() + timedelta(days=days))
        assert len(told(here)) == expected
    assert Notice.objects.get().title.startswith("A grant to person ends on ")


def test_expiring_grant_from_another_site_notifies_before_it_ends(here: LocalSite) -> None:
    register_provider(here, FakeProvider())
    monitor.warn_of_expiring_grants()
    assert told(here) == []
    Anchor.objects.update(created_at=timezone.now() - timedelta(days=300))
    monitor.warn_of_expiring_grants()
    monitor.warn_of_expiring_grants()
    (title,) = told(here)
    assert title.startswith(f"The grant of {Peer.objects.get()} to this site ends on ")
