"""A database of another release or of another home is refused before anything is written."""

import json
import os
from contextlib import nullcontext
from unittest.mock import patch

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from capabilities import selectors
from capabilities.key import custody
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.database import record, schema
from dmsweb.home import Home
from dmsweb.launch.processes import members, table
from dmsweb.setup import web
from dmsweb.setup.completeness import require_complete_site, require_matching_home
from dmsweb.setup.prepare import prepare
from dmsweb.setup.steps import create_node_row
from node.models import Node
from tests.support.home import on_postgresql

pytestmark = [
    pytest.mark.ci,
    pytest.mark.postgresql,
    pytest.mark.django_db(databases=["default", "nonces"]),
]


@pytest.fixture
def home(settings, tmp_path):
    """A prepared home, with the tests' database."""
    settings.DMS_HOME = Home(tmp_path / "home")
    settings.DMS_HOME.create()
    # Without this record, `prepare` would load all migrations.
    applied = {"fingerprint": schema.hash_migration_files(), "applied": schema.count_applied_migrations()}
    settings.DMS_HOME.path(*schema.RECORD).write_text(json.dumps(applied))
    selectors.clear_context_cache()
    custody.clear_key_cache()
    prepare(lambda text: None, admin=False)
    yield settings.DMS_HOME
    selectors.clear_context_cache()
    custody.clear_key_cache()


def catch_refusal(function, *arguments):
    with pytest.raises(Refusal) as caught:
        function(*arguments)
    return caught.value


def unapply_last_migration():
    MigrationRecorder(connection).record_unapplied(*MigrationLoader(None).graph.leaf_nodes("deployments")[0])


def test_database_of_a_later_release_is_refused_and_stays_unchanged(home):
    Node.objects.update(release="0.99.3+5f0c3a9d2b41")
    MigrationRecorder(connection).record_applied("volumes", "0001_initial")
    for refusal in (catch_refusal(prepare, print), catch_refusal(require_complete_site)):
        for text in ("release 0.99.3", f"release {get_release_version()}", "volumes.0001_initial"):
            assert text in refusal.detail
    assert Node.objects.get().release.startswith("0.99.3")
    assert not home.path("secrets", "cli-token").exists()


def test_database_is_not_migrated_under_a_process_of_another_release(home):
    unapply_last_migration()
    members.register_process(home, "worker", "other migrations")
    assert catch_refusal(prepare, print).code == "other_release_runs"


def test_database_is_not_migrated_under_a_supervisor(home):
    unapply_last_migration()
    table.write_json(home.path("run", "site.json"), {"did": "did:key:z6Mk"})
    with table.take_lock(home):
        assert catch_refusal(prepare, print).code == "other_release_runs"


def test_home_without_its_key_is_refused(home):
    custody.get_keystore_path().unlink()
    assert catch_refusal(prepare, print).code == "key_not_found"
    assert not custody.get_keystore_path().exists()


def test_home_of_a_worker_node_that_has_not_joined_is_refused(home):
    create_node_row(worker_key := PrivateKey.generate(), "two")
    with patch.object(custody, "node_key", return_value=worker_key):
        assert "the worker node two, which has not joined" in catch_refusal(require_complete_site).detail


def test_only_postgresql_can_be_shared_so_only_it_refuses_a_home_with_another_key(home):
    outcome = pytest.raises(Refusal, match="has another key") if on_postgresql() else nullcontext()
    with patch.object(custody, "node_key", return_value=PrivateKey.generate()), outcome:
        require_matching_home()


@pytest.mark.django_db(databases=["default", "nonces"], transaction=True)
def test_web_process_without_a_supervisor_learns_its_node_and_notes_the_identity(home):
    """Without its node it reads no log of a worker node. A restored site has no note of its identity."""
    home.path("run", "last.json").unlink()
    assert web._try_join_site() is None
    node = Node.objects.get()
    assert os.environ["DMS_NODE_ID"] == str(node.pk)
    assert table.read_json(home.path("run", "last.json"))["did"] == node.identity.did


def test_home_whose_rows_are_in_postgresql_gets_no_sqlite_database(tmp_path):
    (home := Home(tmp_path)).create()
    record.record_postgresql_database(home, {"ENGINE": "postgresql", "NAME": "dms", "PASSWORD": "s3cr3t"})
    refusal = catch_refusal(record.require_no_postgresql_record, home)
    assert "set DATABASE_URL" in refusal.hint and "s3cr3t" not in refusal.detail
