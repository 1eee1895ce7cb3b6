"""Says why this home and this database are not a complete site. It changes nothing."""

from pathlib import Path

from django.conf import settings
from django.db import Error, OperationalError, connection, connections

from capabilities.key import custody
from capabilities.rules.product import DMS, MANAGE
from capabilities.rules.refusal import Refusal
from dmsweb.database import schema
from node.workers.rules import is_on_worker_node

# Plain SQL, because the tables may be those of an earlier release.
HOST = "SELECT name, hostname, peer_id FROM node_node ORDER BY created_at, id LIMIT 1"
NAME = "SELECT name FROM node_node WHERE peer_id = %s"
# The connections of a machine that has crashed stay on the server for hours, but they are silent.
OTHERS = """
SELECT application_name FROM pg_stat_activity
WHERE datname = current_database() AND state_change > now() - interval '30 seconds'
"""
ONE_HOME = (
    "all web processes, workers and beat of a site share one home, which has its keys, "
    f"logs and volumes: set DMS_HOME to that folder; a further machine joins with {DMS} machines worker"
)
NOT_MIGRATED = "not_migrated"


def require_complete_site() -> None:
    """Raise Refusal unless the database has this release's tables, and the home has the key of its host node."""
    try:
        connection.ensure_connection()
    except OperationalError as error:
        raise schema.build_database_down_refusal(error) from None
    current = schema.is_schema_current()
    if not current:
        schema.require_known_migrations()
    require_matching_home()
    if (not current and schema.has_pending_migrations()) or _find_host_row() is None:
        raise Refusal(
            NOT_MIGRATED,
            "the site is not set up for this release: tables, keys or the node are missing",
            status=503,
            hint=f"run {MANAGE} migrate",
        )


def find_transient_setup_problem() -> Refusal | None:
    """Return a lack for whose end a web process can wait. Raise Refusal for one that needs other settings or code."""
    try:
        require_complete_site()
    except Refusal as refusal:
        if refusal.code not in (NOT_MIGRATED, "database_unreachable"):
            raise
        return refusal
    finally:
        connections.close_all()
    return None


def find_static_files_problem() -> Refusal | None:
    """Return the refusal of all pages if the static files have never been collected."""
    if (Path(settings.STATIC_ROOT) / "staticfiles.json").exists():
        return None
    hint = f"run {MANAGE} collectstatic, then start the web process again"
    return Refusal("no_static_files", "the static files are missing", status=503, hint=hint)


def require_matching_home() -> None:
    """Raise Refusal if the database belongs to a site that has another home, or if the key cannot be unlocked."""
    host = None if is_on_worker_node() else _find_host_row()
    if host is None:
        return
    name, hostname, peer_id = host
    path, shared = custody.get_keystore_path(), connection.vendor == "postgresql"
    ownership = f"the database belongs to the node {name} on {hostname or 'another machine'}"
    if not path.exists():
        lost = "restore the key file and secrets/ from the backup, or start with an empty DMS_HOME"
        hint = f"{ONE_HOME}. If the home is lost, restore a backup: {DMS} site restore FILE --force"
        raise Refusal(
            "key_not_found",
            f"{ownership}, but its key is not at {path}",
            status=503,
            hint=hint if shared else lost,
        )
    ours, home = custody.node_key().public.peer_id(), settings.DMS_HOME.root
    if ours != peer_id and (node := _find_node_name(ours)):
        detail = f"{home} is the home of the worker node {node}, which has not joined the site or has left it"
        raise Refusal("not_joined", detail, status=503, hint=f"start it once with {DMS} machines worker")
    if not shared:
        return
    if ours != peer_id:
        raise Refusal("other_home", f"{ownership}, and {home} has another key", status=503, hint=ONE_HOME)
    if _is_original_home_running():
        detail = f"{ownership}, which runs with another home; {home} is a copy of it"
        raise Refusal("other_home", detail, status=503, hint=f"{ONE_HOME}. To move the site, stop it first")


def _find_host_row() -> tuple[str, str, str] | None:
    try:
        with connection.cursor() as cursor:
            cursor.execute(HOST)
            row: tuple[str, str, str] | None = cursor.fetchone()
    except Error:
        return None
    return row


def _find_node_name(peer_id: str) -> str | None:
    with connection.cursor() as cursor:
        cursor.execute(NAME, [peer_id])
        return next((str(name) for (name,) in cursor.fetchall()), None)


def _is_original_home_running() -> bool:
    """Say whether a process with this key file in another folder uses the database (`build_client_name_option`)."""
    ours = str(connection.settings_dict["OPTIONS"].get("fallback_application_name", ""))
    key, _, folder = ours.rpartition(" ")
    with connection.cursor() as cursor:
        cursor.execute(OTHERS)
        names = [str(name).rpartition(" ") for (name,) in cursor.fetchall()]
    return bool(key) and any(theirs == key and other != folder for theirs, _, other in names)
