"""The refusals and the copy of the databases that go before any change of a site's tables."""

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from django.conf import settings

from capabilities.rules.file_locks import hold_file_lock
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.databases import dump_databases
from dmsweb.database import schema
from dmsweb.launch.hosts import membership
from dmsweb.launch.processes import members, table
from dmsweb.setup.completeness import require_matching_home
from dmsweb.setup.hosts import has_several_hosts
from node.hosts.rules import get_own_leader_term

COPY = "before-change"
# The new copy has this name until it is whole. Backups leave such folders out.
DRAFT = ".dms-backup-before-change"
# This file in the copy says that the migrations after it have not ended.
UNFINISHED = ".unfinished"


@contextmanager
def guard_schema_upgrade(progress: Callable[[str], None]) -> Iterator[None]:
    """Be the only one who prepares the site; a second one waits. Raise Refusal before anything has changed."""
    home = settings.DMS_HOME
    with hold_file_lock(home.path("run", "prepare.lock")):
        current = schema.is_schema_current()
        if not current:
            schema.require_known_migrations()
        require_matching_home()
        if not current and schema.has_pending_migrations():
            if not get_own_leader_term() and (membership.read(home) or has_several_hosts()):
                hint = f"stop all hosts but one, and start that one with {DMS} up"
                raise Refusal(
                    "not_elected", "only the leader may change the site's tables", status=409, hint=hint
                )
            if _is_other_release_running():
                raise schema.build_other_release_refusal()
            # `./dms upgrade` has made the copy of a service with one host, and goes back to it by itself.
            if schema.count_applied_migrations()["default"] > 0 and (
                get_own_leader_term() or not home.is_service_home
            ):
                _back_up_databases(home.path(COPY), progress)
        yield
        home.path(COPY, UNFINISHED).unlink(missing_ok=True)


def is_run_by_other_supervisor() -> bool:
    """Say whether `./dms up` runs the site, and has prepared it itself."""
    home = settings.DMS_HOME
    site = table.read_json(home.path("run", "site.json"))
    # A site that does not know its DID yet is still being prepared.
    return not members.is_supervised() and "did" in site and table.find_supervisor_pid(home) is not None


def _is_other_release_running() -> bool:
    """A web process of this release may run: it waits for the tables."""
    ours = schema.hash_migration_files()
    return is_run_by_other_supervisor() or any(
        process.migrations != ours for process in members.list_live_processes(settings.DMS_HOME)
    )


def _back_up_databases(folder: Path, progress: Callable[[str], None]) -> None:
    before = json.dumps(schema.count_applied_migrations())
    with suppress(FileNotFoundError):
        if (folder / UNFINISHED).read_text() != before:
            return  # the last attempt broke off halfway, and the copy is from before it
    progress(f"copying the databases to {folder}")
    draft = folder.with_name(DRAFT)
    shutil.rmtree(draft, ignore_errors=True)
    try:
        draft.mkdir(mode=0o700)
        dump_databases(draft)
        (draft / UNFINISHED).write_text(before)
    except (Refusal, OSError) as error:
        shutil.rmtree(draft, ignore_errors=True)
        cause, hint = (
            (error.detail, error.hint)
            if isinstance(error, Refusal)
            else (error, f"free space in {folder.parent}")
        )
        raise Refusal(
            "no_safety_copy",
            f"nothing is upgraded, because the databases cannot be copied first: {cause}",
            status=500,
            hint=hint,
        ) from None
    shutil.rmtree(folder, ignore_errors=True)
    draft.rename(folder)
