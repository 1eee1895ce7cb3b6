"""An image with the machine's own PostgreSQL, which declares its data as a volume like the public image."""

from pathlib import Path

from docker import DockerClient

from tests.support.require import require
from workers.images.base import import_layer_as_image
from workers.images.base_files import build_busybox_layer, list_shared_libraries

REFERENCE = "dms-test/postgres:1"
DATA = "/var/lib/postgresql/data"
# initdb refuses a folder that belongs to another user, so the volume must begin with the image's owner.
ENTRY = """#!/bin/sh
set -e
[ -s "$PGDATA/PG_VERSION" ] || initdb --username=postgres --auth=trust --no-locale --no-sync
exec postgres -k /tmp -c shared_buffers=8MB -c jit=off
"""


def build(client: DockerClient, reference: str = REFERENCE) -> str:
    """Make the image on this engine; return its name."""
    programs = Path(require("postgres")).resolve().parent
    require("busybox")
    layer = build_busybox_layer()
    assert layer is not None
    used = [programs / name for name in ("initdb", "postgres", "psql", "pg_isready")]
    used += [programs.parent / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    shared = [
        path for path in Path("/usr/share/postgresql", programs.parent.name).rglob("*") if path.is_file()
    ]
    for path in (*used, *list_shared_libraries(used), *shared, Path("/usr/share/zoneinfo/UTC")):
        layer.copy(path)
    layer.add("bin/entry", ENTRY.encode(), 0o755)
    import_layer_as_image(client.api, "dms-test/postgres:files", layer, timeout_s=300)
    made = client.containers.run(
        "dms-test/postgres:files",
        ["sh", "-c", f"mkdir -p {DATA}; chown nobody {DATA}"],
        detach=True,
        network_mode="none",
    )
    made.wait()
    changes = [
        f"ENV PATH={programs}:/bin PGDATA={DATA} PGHOST=/tmp PGUSER=postgres",
        f"VOLUME {DATA}",
        "USER nobody",
        'CMD ["/bin/entry"]',
    ]
    made.commit(*reference.split(":"), changes="\n".join(changes))
    made.remove()
    return reference
