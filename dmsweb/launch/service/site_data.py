"""Work on the site's data beside an installation or upgrade: `python -m dmsweb.launch.service.site_data WHAT ARGUMENT`.

It runs as the service's user. `save` and `load` need a stopped site.

    save FOLDER      copy the databases       load FOLDER    put that copy back, with the tables that it had
    extend SECONDS   let other sites run this site's work for so long without hearing from it
    hold SECONDS     count none of these sites as lost meanwhile
    migrate -        bring the databases to this release
    move FOLDER      copy all rows of the SQLite databases in FOLDER to the empty PostgreSQL of the site
"""

import os
import shutil
import sys
from pathlib import Path

import django
lazy from django.conf import settings
lazy from django.db import connections

lazy from capabilities.rules.refusal import Refusal
lazy from deployments.remote.services.absence import extend_remote_leases, postpone_loss_detection
lazy from dmsweb.backup.databases import OFFERED, dump_databases, get_database_vendor, load_database_dump
lazy from dmsweb.database.schema import migrate_if_needed
lazy from dmsweb.database.sqlite_import import copy_sqlite_to_postgresql
lazy from dmsweb.setup.hosts import has_several_hosts
lazy from dmsweb.setup.upgrade import DRAFT


def main(action: str, argument: str) -> None:
    """Do one piece of work; a Refusal ends the process with its text."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    work = {
        "save": _save,
        "load": _load,
        "extend": _extend,
        "hold": _hold,
        "migrate": _migrate,
        "move": _move,
    }
    try:
        work[action](argument)
    except Refusal as refusal:
        sys.exit(refusal.detail)


def _save(folder: str) -> None:
    # The service could not start, and to go back to the copy would undo what the hosts have written meanwhile.
    if has_several_hosts():
        raise Refusal("not_elected", "the site has several hosts, and this home has no part in that")
    draft = Path(folder).with_name(DRAFT)
    shutil.rmtree(draft, ignore_errors=True)
    draft.mkdir(mode=0o700, parents=True)
    try:
        dump_databases(draft)
        shutil.rmtree(folder, ignore_errors=True)
        draft.rename(folder)
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def _load(folder: str) -> None:
    if get_database_vendor() == "postgresql":
        connection = connections["default"]
        # pg_restore replaces the tables in the copy, and would leave those that the newer release has added.
        with connection.cursor() as cursor:
            for table in set(connection.introspection.table_names(cursor)) - {OFFERED}:
                cursor.execute(f"DROP TABLE {connection.ops.quote_name(table)} CASCADE")
        load_database_dump(Path(folder))
        return
    for file in Path(folder).iterdir():
        place = settings.DMS_HOME.path("db", file.name)
        for end in ("-wal", "-shm"):
            place.with_name(f"{place.name}{end}").unlink(missing_ok=True)
        shutil.copyfile(file, place)


def _extend(seconds: str) -> None:
    print("\n".join(extend_remote_leases(float(seconds))))  # noqa: T201 - the answer to the process that asked


def _hold(seconds: str) -> None:
    postpone_loss_detection(float(seconds))


def _migrate(_: str) -> None:
    migrate_if_needed(lambda text: None)


def _move(folder: str) -> None:
    copy_sqlite_to_postgresql(Path(folder))


if __name__ == "__main__":
    main(*sys.argv[1:])
