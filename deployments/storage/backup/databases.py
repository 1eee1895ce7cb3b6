"""Decides what a backup pauses. A backup of files that a database is writing cannot be restored."""

from __future__ import annotations

from typing import Final

from deployments.spec.ensemble.model import AllocationSpec, AllocationType, BackupSpec
from node.machine.rules.executors import get_abilities

DATABASE_IMAGES: Final = frozenset(
    {
        *("postgres", "postgresql", "postgis", "pgvector", "pgvecto-rs", "timescaledb", "timescaledb-ha"),
        *("mysql", "mysql-server", "mariadb", "percona", "percona-server"),
        *("mongo", "mongodb", "mongodb-community-server", "couchdb", "cassandra", "neo4j", "redis", "valkey"),
        *("clickhouse", "clickhouse-server", "influxdb", "elasticsearch", "opensearch", "qdrant"),
    }
)


def choose_backup_spec(spec: AllocationSpec) -> BackupSpec:
    """Return an allocation's `backup`. Without one, a service is paused, because any may have a file such as SQLite's.

    A task may end at any moment, which would fail a backup with a pause. So it is paused only if it is a database.
    """
    image_name = spec.workload.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    may_have_database = spec.type == AllocationType.SERVICE or image_name in DATABASE_IMAGES
    return spec.backup or BackupSpec(pause=may_have_database and get_abilities(spec.executor).can_pause)
