"""A query whose SQL is kept finds the same rows as Django's own, at every moment."""

from __future__ import annotations

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timedelta
from uuid import UUID, uuid4

import pytest
from django.db import connection, connections, transaction
from django.db.models import Q, QuerySet
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.models import Identity
from capabilities.repeated import Repeated
from node.models import Node

pytestmark = pytest.mark.django_db


def lately(now: datetime, kind: str, *names: str) -> QuerySet[Identity, str]:
    made = Q(created_at__gt=now - timedelta(minutes=1)) & Q(created_at__lte=now)
    rows = Identity.objects.filter(made, kind=kind, name__in=names)
    return rows.order_by("name").values_list("name", flat=True)


def test_it_finds_what_the_query_finds() -> None:
    now = timezone.now()
    for number, name in enumerate("abc"):
        Identity.objects.create(
            did=f"did:key:{name}", kind="user", name=name, created_at=now - timedelta(seconds=40 * number)
        )
    query = Repeated(lately)
    found = [
        query(now + timedelta(seconds=later), "user", "a", "b") for later in (-100, -50, -40, 0, 19.9, 21, 61)
    ]
    assert found == [[], [], ["b"], ["a", "b"], ["a", "b"], ["a"], []]
    assert query(now, "node", "a") == query(now, "user") == []


def test_a_call_costs_one_query_and_builds_none() -> None:
    built = []

    @Repeated
    def named(name: str) -> QuerySet[Identity]:
        built.append(name)
        return Identity.objects.filter(name=name)

    made = [Identity.objects.create(did=f"did:key:{name}", kind="user", name=name) for name in ("a", "%s '")]
    assert named("nobody") == []
    built.clear()
    with CaptureQueriesContext(connection) as asked:
        assert [named.first(one.name) for one in made] == made
    assert (len(asked), built) == (2, [])


def test_rows_have_their_types_and_their_joined_rows() -> None:
    identity = Identity.objects.create(did="did:key:n", kind="node", name="n")
    node = Node.objects.create(identity=identity, name="n", hardware={"cores": 2})

    @Repeated
    def nodes(key: UUID, identity_id: int) -> QuerySet[Node]:
        return Node.objects.select_related("identity").filter(pk=key, identity=identity_id).defer("price")

    stored = Node.objects.get(pk=node.pk)
    with CaptureQueriesContext(connection) as asked:
        (found,) = nodes(node.pk, node.identity_id)
        seen = (found.pk, found.created_at, found.hardware, found.identity.did)
    assert seen == (stored.pk, stored.created_at, stored.hardware, stored.identity.did)
    assert len(asked) == 1
    assert found.get_deferred_fields() == {"price"}
    assert nodes(uuid4(), node.identity_id) == nodes(node.pk, node.identity_id + 1) == []


def test_each_call_reads_the_database_anew() -> None:
    kinds = Repeated(lambda name: Identity.objects.filter(name=name).values_list("kind", flat=True))
    row = Identity.objects.create(did="did:key:a", kind="user", name="a")
    assert kinds("a") == ["user"]
    row.delete()
    assert kinds("a") == []


def test_other_arguments_choose_their_own_query() -> None:
    @Repeated
    def names(kind: str | None, backwards: bool) -> QuerySet[Identity, str]:
        rows = Identity.objects.filter(kind=kind) if kind else Identity.objects.all()
        return rows.order_by("-name" if backwards else "name").values_list("name", flat=True)

    for name, kind in (("a", "user"), ("b", "node")):
        Identity.objects.create(did=f"did:key:{name}", kind=kind, name=name)
    found = [names(None, False), names("", True), names("node", False), names("user", False)]
    assert found == [["a", "b"], ["b", "a"], ["b"], ["a"]]


@pytest.mark.parametrize(
    "build",
    [
        lambda name, count, now: Identity.objects.filter(name=name.upper()),
        lambda name, count, now: Identity.objects.filter(created_at__gt=now.replace(minute=0)),
        lambda name, count, now: Identity.objects.filter(name__startswith=name),
        lambda name, count, now: Identity.objects.filter(pk=count + 1),
        lambda name, count, now: Identity.objects.all()[:count],
    ],
)
def test_a_query_that_computes_with_a_parameter_is_refused(build) -> None:
    with pytest.raises(TypeError, match="parameter|argument"):
        Repeated(build)("a", 3, timezone.now())


@pytest.mark.django_db(transaction=True)
def test_threads_use_their_own_connections() -> None:
    names = Repeated(lambda kind: Identity.objects.filter(kind=kind).values_list("name", flat=True))

    def elsewhere() -> list[str]:
        with closing(connection):
            return names("user")

    assert names("user") == []
    with transaction.atomic(), ThreadPoolExecutor(1) as pool:
        Identity.objects.create(did="did:key:a", kind="user", name="a")
        assert (names("user"), pool.submit(elsewhere).result()) == (["a"], [])


@pytest.mark.django_db(transaction=True)
def test_the_connection_of_an_ended_thread_is_not_kept() -> None:
    made = Repeated(lambda now: Identity.objects.filter(created_at__lt=now))

    def first_call() -> weakref.ref:
        with closing(connection):
            made(timezone.now())
        return weakref.ref(connections["default"])

    with ThreadPoolExecutor(1) as pool:
        its = pool.submit(first_call).result()
    gc.collect()
    assert its() is None
