"""Setting up backups on the page."""

import re

import pytest
from django.conf import settings

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from node.actors.invocation import invoke
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.rules import RepositoryLocation
from node.backups.selectors import unseal_repository_location
from node.backups.services import seal_repository_location
from tests.support.backups import KEY, set_up_repository

TIMES = {"schedule": "0 3 * * *", "time_zone": "UTC", "keep_daily": 7, "keep_weekly": 4, "keep_monthly": 6}


def save(people, **fields):
    return people.client("alice").post("/backups/", TIMES | fields)


def stored(location):
    return BackupRepository.objects.create(
        address=location.address, sealed=seal_repository_location(location), restic_id="1"
    )


def test_the_set_up_shows_the_key_once_and_stores_it_encrypted(people, tmp_path):
    key = re.search(r'id="backup-key">([^<]+)', save(people, address=str(tmp_path / "b")).text)[1]
    row = BackupRepository.objects.get()
    assert unseal_repository_location(row).key == key and row.backup_at.hour == 3
    assert (tmp_path / "b" / "config").exists()
    pages = [
        people.client("alice").get(path).text
        for path in ("/backups/", f"/admin/node/backuprepository/{row.pk}/change/")
    ]
    assert key not in str([*pages, bytes(row.sealed), *AuditEntry.objects.values()])


def test_a_repository_that_exists_needs_its_key(people, tmp_path):
    set_up_repository(tmp_path)
    BackupRepository.objects.all().delete()
    refused = save(people, address=str(tmp_path))
    assert refused.status_code == 422 and "a repository with another key" in refused.text
    assert save(people, address=str(tmp_path), key=KEY).status_code == 302
    assert KEY not in str(list(AuditEntry.objects.values()))


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"address": "backups"}, "not the address of a repository"),
        ({"address": str(settings.DMS_HOME.path("b"))}, "would be lost with it"),
        ({"address": "/mnt/b", "schedule": "at night"}, "is not a schedule"),
        ({"address": "/mnt/b", "time_zone": "Mars"}, "is not a time zone"),
        ({"address": "s3:http://127.0.0.1:9/b", "secret_key": "hidden"}, "needs an access key"),
        (
            {"address": "sftp://kim@127.0.0.1:9/b", "ssh_key": "PRIVATE KEY hidden"},
            "public key of the server",
        ),
    ],
)
def test_error_is_shown_at_its_field_without_echoing_secrets(people, fields, said):
    answer = save(
        people, **{name: value.replace("hidden", "not-for-pages") for name, value in fields.items()}
    )
    assert answer.status_code == 422 and re.search(f'field-error"[^<]*{said}', answer.text)
    assert "not-for-pages" not in answer.text + str(list(AuditEntry.objects.values()))
    assert not BackupRepository.objects.exists()


def test_another_server_does_not_get_the_stored_credentials(people):
    stored(RepositoryLocation("s3:http://127.0.0.1:9/b", KEY, "access", "secret"))
    assert "needs an access key" in save(people, address="s3:http://127.0.0.1:10/b").text


def test_schedule_can_be_changed_while_the_backup_server_is_down(people):
    row = stored(RepositoryLocation("s3:http://127.0.0.1:9/b", KEY, "access", "secret"))
    assert save(people, address=row.address, schedule="every 6h", keep_daily=3).status_code == 302
    row.refresh_from_db()
    assert (row.schedule, row.keep_daily, row.backup_at.hour % 6) == ("every 6h", 3, 0)
    save(people, address=row.address, schedule="")
    assert BackupRepository.objects.get().backup_at is None


def test_removing_the_repository_is_refused_during_a_run_and_forgets_the_snapshots(people):
    def remove():
        invoke(identity=people.identity("alice"), path="/dms/backup/remove", payload={}, source="web")

    stored(RepositoryLocation("/mnt/b", KEY))
    Snapshot.objects.create(restic_id="a" * 8)
    BackupRun.objects.create(kind="backup", state="running")
    with pytest.raises(Refusal, match="a backup is using the repository"):
        remove()
    BackupRun.objects.update(state="wanted")
    remove()
    assert not any(model.objects.exists() for model in (BackupRepository, BackupRun, Snapshot))
