"""The file transfers of all guests of a machine share the rate that its owner has set."""

import pytest
from django.core.cache import cache

from capabilities.rules.refusal import Refusal
from deployments.lending import transfer_rate
from deployments.lending.transfer_rate import GuestRateLimit
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import create_guest, create_known_site

MEGABYTE = 1_000_000


@pytest.fixture
def node(db):
    cache.clear()
    node = factories.make_node()
    Node.objects.update(preferences={"guest_mbits": 8.0})
    return node


@pytest.fixture
def limit(node, guest_kind) -> GuestRateLimit:
    return GuestRateLimit(node.pk, create_guest(guest_kind))


def test_guests_share_the_rate_after_a_burst_of_one_second(node, limit):
    first, second = limit, GuestRateLimit(node.pk, create_known_site("school"))
    assert first.reserve(MEGABYTE) == 0
    assert first.reserve(100 * MEGABYTE) == pytest.approx(100, rel=0.1)
    assert second.reserve(100 * MEGABYTE) == pytest.approx(200, rel=0.1)


def test_throttled_chunks_use_the_rate_and_closing_them_closes_their_source(limit):
    source = (bytes(MEGABYTE) for _ in range(3))
    chunks = limit.throttle(source)
    next(chunks)
    chunks.close()
    assert list(source) == []
    assert limit.reserve(100 * MEGABYTE) > 99.5


def test_local_users_are_not_rate_limited(node):
    assert GuestRateLimit(node.pk, factories.make_owner()).reserve(100 * MEGABYTE) == 0


def test_running_transfer_follows_a_changed_preference(limit, monkeypatch):
    monkeypatch.setattr(transfer_rate, "RELOAD_S", 0)
    assert limit.reserve(100 * MEGABYTE) > 0
    Node.objects.update(preferences={})
    assert limit.reserve(100 * MEGABYTE) == 0


def test_response_that_would_come_too_late_is_refused_and_costs_nothing(limit):
    limit.reserve(101 * MEGABYTE)
    with pytest.raises(Refusal, match="limits the transfers of guests"):
        limit.delay_response(100 * MEGABYTE)
    assert limit.reserve(1) == pytest.approx(100, rel=0.1)
