"""/livez and /readyz say what is wrong."""

import pytest
from django.test import Client

from dmsweb.api import monitoring
from dmsweb.database import schema

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases=["default", "nonces"])]


@pytest.fixture(autouse=True)
def fresh(monkeypatch):
    monkeypatch.setattr(monitoring, "_migrated", [])


def test_livez_returns_ok_without_caching():
    answer = Client().get("/livez")
    assert (answer.status_code, answer.json()) == (200, {"status": "ok"})
    assert "no-store" in answer.headers["Cache-Control"]


def test_readyz_returns_ready_when_all_checks_pass(settings, redis_url, monkeypatch):
    settings.REDIS_URL = redis_url
    monkeypatch.setattr(monitoring, "is_schema_current", lambda: True)
    answer = Client().get("/readyz")
    assert answer.status_code == 200, answer.content
    assert answer.json()["ready"]


def test_readyz_returns_503_with_each_failing_reason(settings, tmp_path, monkeypatch):
    settings.REDIS_URL = f"unix://{tmp_path}/no-redis.sock"
    monkeypatch.setattr(monitoring, "is_schema_current", lambda: False)
    answer = Client().get("/readyz")
    assert answer.status_code == 503
    checks = answer.json()["checks"]
    assert checks["database"] == {"ok": True}
    assert "broker" in checks["broker"]["reason"]
    assert "./dms up" in checks["migrations"]["reason"]


def test_schema_marker_detects_changed_migrations(settings, tmp_path, monkeypatch):
    from dmsweb.home import Home

    home = Home(tmp_path)
    home.create()
    settings.DMS_HOME = home
    assert not schema.is_schema_current()
    said: list[str] = []
    assert schema.migrate_if_needed(said.append)
    assert said == ["preparing the database"]
    assert schema.is_schema_current()
    assert not schema.migrate_if_needed(said.append)
    monkeypatch.setattr(schema, "hash_migration_files", lambda: "another code")
    assert not schema.is_schema_current()
    monkeypatch.undo()
    settings.DMS_HOME = home
    monkeypatch.setattr(schema, "count_applied_migrations", lambda: {"default": 1})
    assert not schema.is_schema_current()
