"""Recognises databases by their images. A backup of files that a database is writing cannot be restored."""

from __future__ import annotations

from typing import Final

from deployments.spec.ensemble.model import AllocationSpec, BackupSpec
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
    """Return an allocation's `backup`. Without one, a database is paused, so that its files show one moment."""
    image_name = spec.workload.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return spec.backup or BackupSpec(
        pause=image_name in DATABASE_IMAGES and get_abilities(spec.executor).can_pause
    )
