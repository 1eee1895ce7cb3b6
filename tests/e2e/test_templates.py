"""Templates on a site: those with an uploaded folder, and real programs over a crash, a stop and an update."""

import io
import uuid
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from docker import DockerClient

from deployments.app_templates.library import load_templates
from deployments.app_templates.rules import FOLDER, render_template
from tests.support.apps.image import Image
from tests.support.apps.uses import PASSWORD, SECRET_NAME, USES, Pages, Use
from tests.support.engine import connect_to_engine
from tests.support.folders import write_files
from tests.support.live.operations import (
    IMAGE,
    get_deployment_info,
    remove_all_work,
    shut_down,
    wait_for_status,
)
from tests.support.programs import PATIENCE_S
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import Site
from workers.images.base import ensure_base_image

pytestmark = pytest.mark.timeout(900)

OURS = load_templates(Path("/nowhere"))
SIZE = {"cores": "1", "ram": "1", "disk": "1", "gpus": "0"}
# By itself, `start` waits two minutes, which is less than the start period of most programs.
AS_LONG_AS_APPLY = ("--timeout", str(PATIENCE_S))
DIGEST = "a" * 64
# Like nginx, it reads its pages as an ordinary user. A soak installs the real program.
NGINX_SUBSTITUTE = f"""FROM {IMAGE}
RUN mkdir -p /usr/share/nginx/html && echo '#!/bin/sh' >/bin/nginx && chmod 755 /bin/nginx
RUN echo 'trap exit TERM; httpd -f -u 101:101 -h /usr/share/nginx/html & wait' >>/bin/nginx
"""


@pytest.fixture(params=rotate(USES, 1, others=pytest.mark.soak), ids=lambda kind: kind.template)
def use(request: pytest.FixtureRequest, site: Site) -> Iterator[Use]:
    site.cli("secrets", "set", SECRET_NAME, stdin=PASSWORD)
    yield request.param(site)
    # pytest shows this if the test has failed.
    print(site.cli("logs", request.param.template, "--tail", "60", check=False))
    remove_all_work(site)
    site.cli("secrets", "delete", SECRET_NAME, "--force")


def done(site: Site, *words: str) -> None:
    """Give a command, and wait for what it begins."""
    site.cli(*words, "--wait", timeout_s=PATIENCE_S)


def apply(use: Use, images: Mapping[str, Image], folder: Path) -> None:
    """Deploy the template with these images, or update its deployment to them."""
    template = OURS[use.template]
    values = {**template.defaults, **SIZE, **use.fields, "name": use.template}
    values |= {field: image.build() for field, image in images.items()}
    for name, text in use.uploads.items():
        (folder / "upload").mkdir(exist_ok=True)
        (folder / "upload" / name).write_text(text)
        values[FOLDER] = DIGEST
    (folder / "app.yaml").write_text(render_template(template, values).replace(DIGEST, '"${folder:upload}"'))
    done(use.site, "apply", "-f", str(folder / "app.yaml"))


def next_release(image: Image) -> Image:
    """Return another image of the program."""
    return replace(image, layout=f"{image.layout}LABEL release=next\n")


def containers_of(use: Use, deployment: str) -> list[str]:
    """Return the containers with the images of the first day. The site's own helpers outlive an update."""
    names = {image.build() for image in use.images.values()}
    with closing(connect_to_engine()) as engine:
        listed = engine.api.containers(all=True, filters={"label": f"dms.deployment={deployment}"})
    return [container["Id"] for container in listed if container["Image"] in names]


def crash(site: Site, deployment: str, allocation: str) -> None:
    """Kill an allocation's container, and wait until it has started again and all are healthy."""

    def attempt_if_healthy() -> int:
        rows = {row["id"]: row for row in get_deployment_info(site, deployment)["Allocations"]}
        healthy = all((row["status"], row["health"]) == ("running", "healthy") for row in rows.values())
        return rows[allocation]["attempt"] if healthy else 0

    before = wait_for(attempt_if_healthy, timeout_s=PATIENCE_S, what="its health", every_s=1)
    with closing(connect_to_engine()) as engine:
        (container,) = engine.containers.list(filters={"label": f"dms.allocation={allocation}"})
        container.kill()
    wait_for(lambda: attempt_if_healthy() > before, timeout_s=PATIENCE_S, what="the restart", every_s=2)


def test_service_keeps_its_data_over_crash_stop_and_update(site: Site, use: Use, tmp_path: Path) -> None:
    apply(use, use.images, tmp_path)
    (deployment,) = (row["id"] for row in site.read("/deployments/")["items"] if row["name"] == use.template)
    use.write()
    use.check()

    for allocation in get_deployment_info(site, deployment)["Allocations"]:
        crash(site, deployment, allocation["id"])
    use.check()

    done(site, "stop", deployment)
    done(site, "start", deployment, *AS_LONG_AS_APPLY)
    use.check()

    assert containers_of(use, deployment)
    apply(use, {field: next_release(image) for field, image in use.images.items()}, tmp_path)
    wait_for(lambda: not containers_of(use, deployment), what="the end of the old containers")
    use.check()


def test_job_runs_in_its_uploaded_folder_and_keeps_its_results(site: Site, tmp_path: Path) -> None:
    folder = write_files(tmp_path / "lab", {"train.sh": "mkdir -p out; echo $1 >out/model\n"})
    fields = ("--image", IMAGE, "--command", "sh train.sh weights")

    key = site.json("template", "deploy", "job", *fields, "--upload", str(folder))["id"]

    wait_for_status(site, key, "Completed")
    site.cli("cp", f"{key}:/work/out/model", str(tmp_path / "model"))
    assert (tmp_path / "model").read_text() == "weights\n"


@pytest.fixture
def nginx_substitute(docker_client: DockerClient) -> Iterator[str]:
    name = f"dms.local/nginx:{uuid.uuid4().hex[:8]}"
    ensure_base_image(docker_client.api, timeout_s=PATIENCE_S)
    docker_client.images.build(
        fileobj=io.BytesIO(NGINX_SUBSTITUTE.encode()), tag=name, rm=True, network_mode="none"
    )
    yield name
    docker_client.images.remove(name, force=True)


def test_static_site_serves_its_uploaded_folder(site: Site, nginx_substitute: str, tmp_path: Path) -> None:
    folder = write_files(tmp_path / "pages", Pages.uploads)
    fields = ("--name", Pages.template, "--image", nginx_substitute, "--cores", "0.1", "--ram", "0.125")

    key = site.json("template", "deploy", Pages.template, *fields, "--upload", str(folder), "--wait")["id"]

    Pages(site).check()
    shut_down(site, key)
