"""A full disk is told from every other error, however deep it lies."""

import errno
import json
import logging
import sqlite3
import sys
from pathlib import Path

import pytest
from celery import Celery

from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.refusal import Refusal
from node.logger.rules.lines import serialize_log_record


def chained(cause: Exception) -> Exception:
    try:
        try:
            raise cause
        except Exception as error:
            raise RuntimeError("django's own words") from error
    except RuntimeError as outer:
        return outer


def full_table() -> sqlite3.Error:
    """Return what SQLite itself raises when it may not grow."""
    database = sqlite3.connect(":memory:")
    database.execute("create table one (text)")
    database.execute("pragma max_page_count = 2")
    with pytest.raises(sqlite3.Error) as caught:
        database.execute("insert into one values (zeroblob(100000))")
    return caught.value


def test_disk_full_refusal_gives_path_needed_space_and_hint(tmp_path: Path) -> None:
    for cause in (
        OSError(errno.ENOSPC, "No space left on device", str(tmp_path / "a" / "file")),
        full_table(),
    ):
        found = find_disk_full_refusal(chained(cause), tmp_path)
        assert found is not None and (found.code, found.status) == ("disk_full", 507)
        assert found.detail.startswith(f"the disk that holds {tmp_path}")
        assert "MiB are free, 200 MiB are needed" in found.detail
        assert "free 200 MiB there" in found.hint


@pytest.mark.parametrize(
    "error",
    [
        PermissionError(errno.EACCES, "Permission denied", "/x"),
        sqlite3.OperationalError("disk I/O error"),
        ValueError("full"),
        Refusal("not_found", "nothing"),
    ],
)
def test_other_errors_are_not_mistaken_for_a_full_disk(error: Exception, tmp_path: Path) -> None:
    assert find_disk_full_refusal(chained(error), tmp_path) is None


def test_disk_full_error_is_logged_as_a_message_without_traceback() -> None:
    try:
        raise OSError(errno.ENOSPC, "No space left on device")
    except OSError:
        record = logging.makeLogRecord({"msg": "measuring a volume", "exc_info": sys.exc_info()})
    line = serialize_log_record(record)
    assert "exception" not in line
    assert line["message"].startswith("measuring a volume: the disk that holds ")
    assert json.dumps(line)


def test_a_task_that_meets_a_full_disk_logs_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    @Celery(set_as_current=False).task(shared=False)
    def write() -> None:
        raise full_table()

    write.apply()
    # The handlers of signals that earlier tests have connected may log, too.
    (record,) = [one for one in caplog.records if one.exc_info and one.name == "celery.app.trace"]
    line = serialize_log_record(record)
    assert "the disk that holds " in line["message"]
    assert "Traceback" not in json.dumps(line)
