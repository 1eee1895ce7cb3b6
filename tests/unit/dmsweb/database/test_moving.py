"""A site moves from SQLite to PostgreSQL with every row of every table, or not at all."""

import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from django.apps import apps
from django.conf import settings
from django.db import connections, models

from capabilities.rules.refusal import Refusal
from dmsweb.database import sqlite_import
from dmsweb.database.sqlite_import import FILES
from dmsweb.home import Home
from tests.support.deployments import factories
from tests.support.migrated_databases import copy_into_home
from tests.support.require import ROOT
from tests.support.services import run_postgres

pytestmark = [pytest.mark.ci, pytest.mark.sqlite]

ROWS = 3
MANY = 2**40  # the number of a row that was deleted, which no later row may get
MADE_BY_MIGRATIONS = {"auth.Permission", "contenttypes.ContentType"}
TIMES = (
    datetime(2026, 3, 29, 1, 30, 0, 1, tzinfo=UTC),  # clocks change in Europe
    datetime(1, 1, 1, tzinfo=UTC),
    datetime(9999, 12, 31, 23, 59, 59, 999999, tzinfo=UTC),
)
NUMBERS = {
    models.BigIntegerField: (2**63 - 1, -(2**63), 2**53 + 1),
    models.PositiveBigIntegerField: (2**63 - 1, 0, 2**53 + 1),
    models.PositiveIntegerField: (2**31 - 1, 0, 1),
    models.PositiveSmallIntegerField: (2**15 - 1, 0, 1),
    models.IntegerField: (2**31 - 1, -(2**31), 137),
    models.FloatField: (0.1 + 0.2, -1.7e308, 5e-324),
    models.BooleanField: (True, False, False),
    models.DateTimeField: TIMES,
    models.DurationField: (timedelta(days=36_500, microseconds=1), timedelta(0), timedelta(seconds=-1.5)),
    models.BinaryField: (bytes(range(256)), b"", b"\0"),
    models.GenericIPAddressField: ("10.0.0.5", "2001:db8::1", "::1"),
}
# What the constraints of some tables accept.
GIVEN = {
    "deployments.Budget.team": (None, None, None),
    "deployments.OwnMachinesRule.team": (None, None, None),
    "deployments.QueueGroup.weight": (0.5, 1.0, 1e300),
    "deployments.QueueGroup.team": (None, None, None),
    "deployments.Secret.team": (None, None, None),
    "deployments.Wait.array": (None, None, None),
    "node.Allowance.team": (None, None, None),
    "node.PortReservation.port": (1, 80, 65_535),
}
DOCUMENTS = (
    {"z": 2**64 - 1, "a": [0.1, None, True, -1, 'ë\u2028\U0001f600"\\'], "": {"deep": [[], {}]}},
    [],
    "a text",
)
TABLES = [
    model
    for model in apps.get_models(include_auto_created=True)
    if model._meta.managed and not model._meta.proxy
]


def value(field: Any, number: int) -> Any:
    """Return the value of a field in row `number`: the largest, the smallest, an odd one."""
    if str(field) in GIVEN:
        return GIVEN[str(field)][number]
    if isinstance(field, models.ForeignKey):
        return value(field.target_field, number)
    if isinstance(field, models.AutoField | models.BigAutoField):
        return (1, 7, 2**31 - 9)[number]
    if isinstance(field, models.UUIDField):
        return uuid.UUID(int=number + 1)
    if isinstance(field, models.JSONField):
        return DOCUMENTS[number]
    for kind in type(field).__mro__:
        if kind in NUMBERS:
            return NUMBERS[kind][number]
    text = f"{number}ë\U0001f600 '\"\\\n\t%s{{}}"
    return text.ljust(field.max_length or 5000, "€")[: field.max_length]


def rows(model: type[models.Model], alias: str) -> list[tuple[Any, ...]]:
    """Return all rows of a table, as Python values in the order of the key."""
    found = model._base_manager.using(alias).order_by("pk").values_list()
    return [tuple(bytes(one) if isinstance(one, memoryview) else one for one in row) for row in found]


@pytest.fixture
def aliases(tmp_path: Path, django_db_blocker: Any) -> Iterator[dict[str, str]]:
    """An old SQLite site with rows in every table, and an empty PostgreSQL: aliases for both."""
    copy_into_home(tmp_path)
    with run_postgres() as url, django_db_blocker.unblock():
        with psycopg.connect(url) as found:
            info = found.info
            place = {"HOST": info.host, "USER": info.user, "NAME": info.dbname, "PORT": str(info.port)}
        added = {
            f"old-{alias}": {
                "ENGINE": settings.DATABASES["default"]["ENGINE"],
                "NAME": str(tmp_path / "db" / file),
            }
            for alias, file in FILES.items()
        }
        added["new"] = {"ENGINE": "django.db.backends.postgresql", **place}
        before = dict(connections.settings)
        connections.settings |= connections.configure_settings({"default": before["default"], **added})
        try:
            for model in TABLES:
                fill(model, f"old-{getattr(model, 'database', 'default')}")
            yield {"home": str(tmp_path), "url": url}
        finally:
            for alias in added:
                connections[alias].close()
                del connections[alias]
            connections.settings.clear()
            connections.settings.update(before)


def fill(model: type[models.Model], alias: str) -> None:
    fields = model._meta.local_concrete_fields
    made = [model(**{field.attname: value(field, number) for field in fields}) for number in range(ROWS)]
    with connections[alias].constraint_checks_disabled():
        model._base_manager.using(alias).all()._raw_delete(alias)
        model._base_manager.using(alias)._insert(made, fields=fields, using=alias, raw=True)


def move(aliases: dict[str, str]) -> subprocess.CompletedProcess[str]:
    environment = {
        **os.environ,
        "DMS_HOME": str(Path(aliases["home"], "new")),
        "DATABASE_URL": aliases["url"],
    }
    Home(Path(environment["DMS_HOME"])).create()
    command = [sys.executable, "-P", "-m", "dmsweb.launch.service.site_data", "move", f"{aliases['home']}/db"]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)


@pytest.mark.release
def test_sqlite_import_copies_every_row_unchanged_or_nothing(aliases):
    event = next(model for model in TABLES if model._meta.label == "node.NodeEvent")
    peer = next(model for model in TABLES if model._meta.label == "node.Peer")
    gone = event._base_manager.using("old-default").create(pk=MANY, node_id=uuid.UUID(int=1), at=TIMES[0])
    gone.delete(using="old-default")
    # SQLite accepts what PostgreSQL refuses.
    text = event._base_manager.using("old-default").order_by("pk")
    text.filter(pk=1).update(text="a\0b", data={"a\0": ["\0", "\ud800"]})
    peers = peer._base_manager.using("old-default").filter(pk=7)
    name = peers.values_list("name", flat=True)[0]
    peers.update(name="x" * 1000)

    refused = move(aliases)
    assert refused.returncode == 1
    assert "the name of node.Peer 7 has 1000 characters" in refused.stderr
    # The tables before this one had been written.
    assert {model._meta.label for model in TABLES if rows(model, "new")} <= MADE_BY_MIGRATIONS

    peers.update(name=name)
    done = move(aliases)
    assert done.returncode == 0, done.stderr
    text.filter(pk=1).update(text="ab", data={"a": ["", "\ufffd"]})
    for model in TABLES:
        old = rows(model, f"old-{getattr(model, 'database', 'default')}")
        assert len(old) == ROWS
        assert rows(model, "new") == old, model._meta.label
    after = event._base_manager.using("new").create(node_id=uuid.UUID(int=1), at=TIMES[0])
    assert after.pk == MANY + 1


@pytest.mark.django_db
def test_import_refuses_a_database_that_belongs_to_another_site(tmp_path, monkeypatch, settings):
    factories.make_node()
    settings.DMS_HOME = Home(tmp_path)
    monkeypatch.setattr(sqlite_import, "connections", {sqlite_import.NEW: Mock(vendor="postgresql")})
    monkeypatch.setattr(sqlite_import, "migrate_if_needed", Mock(side_effect=AssertionError))
    with pytest.raises(Refusal, match="the database belongs to the node"):
        sqlite_import.copy_sqlite_to_postgresql(tmp_path)
