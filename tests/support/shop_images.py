"""The images of the application in `shop.py` and of its PostgreSQL, both from this machine's own files."""

import importlib.metadata
from functools import cache
from pathlib import Path

from docker import DockerClient

from tests.support import postgres_image, shop
from tests.support.web_service import make_web_layer
from workers.images.base_files import list_shared_libraries

PACKAGES = (
    "flask",
    "werkzeug",
    "jinja2",
    "markupsafe",
    "itsdangerous",
    "blinker",
    "psycopg",
    "psycopg-binary",
)
BASE, DATABASE = "dms-test/shop:1", "dms-test/shop-postgres:1"
# The command of the database. It keeps the data that it finds.
POSTGRES = (
    "[ -s $$PGDATA/PG_VERSION ] || { initdb --username=postgres --no-locale --no-sync && "
    "echo host all all all trust >>$$PGDATA/pg_hba.conf; } && "
    "exec postgres -k /tmp -h 0.0.0.0 -c shared_buffers=8MB -c jit=off"
)


def build_shop_images(engine: DockerClient) -> None:
    """Make both images on an engine."""
    engine.api.import_image_from_data(_application(), *BASE.split(":"))
    postgres_image.build(engine, DATABASE)


@cache
def _application() -> bytes:
    layer = make_web_layer(shop.__file__)
    for name in PACKAGES:
        files = {one: Path(str(one.locate())) for one in importlib.metadata.files(name) or ()}
        kept = {one: path for one, path in files.items() if one.parts[0] != ".." and one.suffix != ".pyc"}
        for one, path in kept.items():
            layer.copy(path, f"opt/lib/{one}")
        for library in list_shared_libraries(path for path in kept.values() if path.suffix == ".so"):
            if ".." not in library.parts:  # the package has brought the others
                layer.copy(library)
    return layer.build_tar()
