"""The templates start with their default images. nginx and PostgreSQL are real, the other servers are stand-ins.

`bench.compose` builds the images, on a base with the programs of this machine. `test_notebook` starts JupyterLab, and
`test_template_programs` starts VS Code, PyTorch and vLLM.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bench.compose import images
from deployments.spec.ensemble.parse import parse
from deployments.spec.template.library import templates
from deployments.spec.template.rules import FOLDER, fill
from tests.e2e.working import leave_nothing, reached, shut_down
from tests.support.engine import client
from tests.support.require import require
from tests.support.site import Site
from workers.images.base_files import Layer, libraries, machine_layer

BASE = "dms-test/machine-of-templates"
# The largest template fits on a small machine.
SIZE = {"cores": "0.2", "ram": "0.25", "disk": "0.25", "gpus": "0"}
NGINX = "events {}\nhttp {\n  include /etc/nginx/mime.types;\n  server { listen 80; root /usr/share/nginx/html; }\n}\n"
PEOPLE = {"root": 0, "www-data": 33, "postgres": 100, "nobody": 65534}
DIGEST = "a" * 64
# The server may open its port a moment after its start.
CURL = ("curl", "-sS", "--retry", "30", "--retry-delay", "1", "--retry-connrefused")
PSQL = ("psql", "-U", "postgres", "-Atc")


def _base() -> Layer:
    """Return the programs of this machine that the images need."""
    layer = machine_layer()
    assert layer is not None
    server = Path(require("postgres")).parents[1]
    programs = [Path(found) for name in ("bash", "setpriv", "curl", "nginx") if (found := shutil.which(name))]
    programs += [file for file in (server / "bin").iterdir() if not file.is_symlink()]
    # The compiler of queries is larger than everything else together.
    modules = [file for file in (server / "lib").glob("*.so") if "llvm" not in file.name]
    shared = Path("/usr/share/postgresql") / server.name
    for file in [*programs, *modules, *libraries([*programs, *modules]), *shared.rglob("*")]:
        if file.is_file():
            layer.copy(file)
    layer.link("bin/bash", "/usr/bin/bash")
    for name in ("bin/python", "usr/bin/python3"):
        layer.link(name, "/bin/python3")
    for name in ("psql", "pg_isready"):
        layer.link(f"usr/bin/{name}", str(server / "bin" / name))
    layer.copy(Path("/etc/nginx/mime.types"))
    for path, text in {
        "etc/nginx/nginx.conf": NGINX,
        "etc/passwd": "".join(f"{name}:x:{uid}:{uid}::/:/bin/sh\n" for name, uid in PEOPLE.items()),
        "etc/group": "".join(f"{name}:x:{uid}:\n" for name, uid in {**PEOPLE, "nogroup": 65534}.items()),
        "usr/share/nginx/html/index.html": "",
    }.items():
        layer.add(path, text.encode())
    for folder in ("var/log/nginx", "var/lib/nginx", "run", "docker-entrypoint-initdb.d"):
        layer.folder(folder, 0o755)
    return layer


@pytest.fixture(scope="module")
def build() -> Iterator[Callable[[str, set[int]], None]]:
    """Build an image, and remove all at the end."""
    require("docker")
    require("nginx")
    engine, made = client(), [f"{BASE}:1"]
    engine.api.import_image_from_data(_base().tar(), repository=BASE, tag="1")

    def one(image: str, ports: set[int]) -> None:
        images.build(engine, f"{BASE}:1", image, ports)
        made.append(image)

    try:
        yield one
    finally:
        for tag in reversed(made):
            engine.images.remove(tag, force=True)
        engine.close()


@pytest.fixture
def start(site: Site, build: Callable[[str, set[int]], None], tmp_path: Path) -> Iterator[Callable[..., str]]:
    """Deploy a template with its default values and perhaps a folder; return the deployment's id."""

    def deploy(name: str, **files: str) -> str:
        template = templates(Path("/nowhere"))[name]
        text = fill(template, template.defaults | SIZE | ({FOLDER: DIGEST} if files else {}))
        # The size of the chat page has no field.
        text = re.sub(r"ram: \{size: 2\}, disk: \{size: 5\}", "ram: {size: 0.25}, disk: {size: 0.25}", text)
        for allocation in parse(text).required().allocations.values():
            params = allocation.workload.document()
            build(str(params["image"]), set(params.get("expose", ())))
        folder = tmp_path / "folder"
        folder.mkdir()
        for file, content in files.items():
            (folder / file.replace("_", ".")).write_text(content)
        (tmp_path / "ensemble.yaml").write_text(text.replace(DIGEST, '"${folder:folder}"'))
        key = str(site.json("deploy", "-f", str(tmp_path / "ensemble.yaml"))["id"])
        reached(site, key, "Running")
        return key

    yield deploy
    leave_nothing(site)


def ask(site: Site, place: str, *command: str) -> str:
    """Run a command in an allocation, named as `DEPLOYMENT` or `DEPLOYMENT/ALLOCATION`, and return its output."""
    return site.cli("exec", *place.split("/"), "--", *command).stdout


def test_a_folder_becomes_a_web_site(site: Site, start: Callable[..., str]) -> None:
    key = start("static-site", index_html="<h1>Our lab</h1>")
    assert ask(site, key, *CURL, "http://127.0.0.1/") == "<h1>Our lab</h1>"


def test_a_database_keeps_its_rows(site: Site, start: Callable[..., str]) -> None:
    site.cli("secret", "set", "POSTGRES_PASSWORD", stdin="a password for rows")
    key = start("postgresql")
    ask(site, key, *PSQL, "CREATE TABLE t AS SELECT 42 AS n")
    shut_down(site, key)
    site.cli("start", key)
    reached(site, key, "Running")
    assert ask(site, key, *PSQL, "SELECT n FROM t") == "42\n"


@pytest.mark.parametrize(
    ("name", "allocation", "port"),
    [
        ("minio", "main", 9001),
        ("ollama", "chat", 8080),
    ],
)
def test_a_service_answers_on_its_port(
    site: Site, start: Callable[..., str], name: str, allocation: str, port: int
) -> None:
    site.cli("secret", "set", "MINIO_PASSWORD", stdin="a password for objects")
    assert '"status": true' in ask(site, f"{start(name)}/{allocation}", *CURL, f"http://127.0.0.1:{port}/")
