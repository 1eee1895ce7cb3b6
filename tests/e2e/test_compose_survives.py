"""Public compose files keep every row through restarts of the site and of the engine, a full machine, and a new
version. Their databases are real; `bench.compose` builds their images."""

import json
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import docker
import pytest

from bench.compose import base, images, names
from tests.support.builds import build_debian_image
from tests.support.examples import is_soak
from tests.support.own_engine import OwnEngine, run_own_engine
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site

pytestmark = [pytest.mark.xdist_group("own-engine"), pytest.mark.timeout(3600)]

# A database with its application, and one with files beside it: who counts its starts, and where.
COUNTED = {
    "wordpress": ("wordpress", 80),
    "docker-elk": ("elasticsearch", 9200),
}
if is_soak():  # the largest file, with health checks
    COUNTED["airflow"] = ("airflow-webserver", 8080)
BESIDE = (
    "elasticsearch/config/elasticsearch.yml",
    "logstash/config/logstash.yml",
    "kibana/config/kibana.yml",
)
WAIT_S = 300


@pytest.fixture(scope="module")
def engine() -> Iterator[OwnEngine]:
    """An engine that has the images of the files."""
    require("debootstrap")
    require("shared")
    folder = Path(tempfile.mkdtemp(prefix="dms-engine-"))
    tag = build_debian_image()
    with run_own_engine(folder) as made:
        packed = subprocess.Popen(["docker", "save", tag], stdout=subprocess.PIPE)
        subprocess.run(["docker", "--host", made.address, "load"], stdin=packed.stdout, check=True)
        assert packed.wait() == 0
        yield made


@pytest.fixture(scope="module")
def projects(engine: OwnEngine) -> Iterator[dict[str, Path]]:
    """The files, and their images on the engine."""
    shared = Path(require("shared")) / "compose-real"
    client = docker.DockerClient(base_url=engine.address, timeout=600)
    with tempfile.TemporaryDirectory(prefix="dms-compose-") as folder:
        found = {}
        for name in COUNTED:
            shutil.copytree(shared / name, Path(folder, name))
            (found[name],) = names.files(Path(folder, name))
            for image, ports in names.images(found[name]).items():
                images.build(client, base.TAG, image, ports)
        # The system gives port 50000 to outgoing connections, so any program on the machine may hold it.
        elk = found["docker-elk"]
        elk.write_text(elk.read_text().replace("- 50000:", f"- {find_free_port()}:"))
        for path in BESIDE:
            Path(folder, "docker-elk", path).parent.mkdir(parents=True)
            Path(folder, "docker-elk", path).write_text(f"# {path}\n")
        client.close()
        yield found


@pytest.fixture(scope="module")
def site(engine: OwnEngine) -> Iterator[Site]:
    with running_site({"DOCKER_HOST": engine.address}) as made:
        made.cli("onboard", "--cpu", "2", "--ram", "6GiB", "--disk", "20GiB", "--no-gpu")
        yield made


def test_database_rows_survive_restarts_a_full_machine_and_redeployment(
    site: Site, engine: OwnEngine, projects: dict[str, Path]
) -> None:
    def deploy(name: str) -> None:
        site.cli("deploy", "-f", str(projects[name]), "--name", name, "--wait", timeout_s=WAIT_S)

    def rows(name: str) -> int:
        service, port = COUNTED[name]
        asked = ("curl", "-s", f"http://127.0.0.1:{port}/")
        done = site.cli("exec", name, service, "--", *asked, check=False)
        return int(json.loads(done.stdout)["rows"]) if done.returncode == 0 and done.stdout else 0

    def all_have(count: int) -> None:
        for name in COUNTED:
            wait_for(lambda name=name: rows(name) >= count, timeout_s=WAIT_S, what=f"{count} rows of {name}")

    for name in COUNTED:
        deploy(name)
    all_have(1)
    first = {name: rows(name) for name in COUNTED}

    site.cli("down")
    site.up()
    assert {name: rows(name) for name in COUNTED} == first  # nothing was started again

    free = site.json("resources")["free"]
    size = f"{free['ram_bytes'] >> 20}MiB"
    site.cli("run", "--detach", "--name", "rest", "--ram", size, "dms.local/base:1", "--", "sleep", "600")

    def full() -> bool:
        now = site.json("resources")
        return bool(now["free"]["ram_bytes"] < 1 << 20 and not now["committed"]["ram_bytes"])

    wait_for(full, what="a full machine")
    engine.end(signal.SIGKILL)
    engine.start()
    all_have(2)
    site.cli("stop", "rest", "--wait")

    second = site.cli("deploy", "-f", str(projects["wordpress"]), "--name", "wordpress", check=False)
    assert second.returncode and "writes to the same volume" in second.stderr

    for name, file in projects.items():
        site.cli("stop", name, "--wait", timeout_s=WAIT_S)
        file.write_text(file.read_text().replace("restart: always", "restart: unless-stopped"))
        deploy(name)
    all_have(3)
    beside = site.cli("exec", "docker-elk", "elasticsearch", "--", "cat", f"/usr/share/{BESIDE[0]}")
    assert beside.stdout == f"# {BESIDE[0]}\n"
