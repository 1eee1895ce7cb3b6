"""Decides what a backup pauses. A backup of files that a database is writing cannot be restored."""

from typing import Final

from deployments.ensemble.model import AllocationSpec, AllocationType, BackupSpec
from node.machines.rules.executors import get_abilities

PAUSED_VOLUME_MAX_BYTES: Final = 10 << 30
DATABASE_IMAGES: Final = frozenset(
    {
        *("postgres", "postgresql", "postgis", "pgvector", "pgvecto-rs", "timescaledb", "timescaledb-ha"),
        *("mysql", "mysql-server", "mariadb", "percona", "percona-server"),
        *("mongo", "mongodb", "mongodb-community-server", "couchdb", "cassandra", "neo4j", "redis", "valkey"),
        *("clickhouse", "clickhouse-server", "influxdb", "elasticsearch", "opensearch", "qdrant"),
    }
)


def choose_backup_spec(spec: AllocationSpec, volume_bytes: int = 0) -> BackupSpec:
    """Return an allocation's `backup`. Without one, a service is paused, because any may have a file such as SQLite's.

    A task may end at any moment, which would fail a backup with a pause. And a pause needs a mirror, for which a large
    volume may not find the space. So these two are paused only for a known database.
    """
    image_name = spec.workload.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    is_pause_cheap = spec.type == AllocationType.SERVICE and volume_bytes <= PAUSED_VOLUME_MAX_BYTES
    wants_pause = is_pause_cheap or image_name in DATABASE_IMAGES
    return spec.backup or BackupSpec(pause=wants_pause and get_abilities(spec.executor).can_pause)
