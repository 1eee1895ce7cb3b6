"""A login for a registry, kept as a secret: the deployments of its owner pull private images with it."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from docker import DockerClient

from tests.integration.docker_registry import Registry, run_registry
from tests.support.live.operations import IMAGE, wait_for_built_image
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

PASSWORD = "secret"  # noqa: S105 - of the test's own registry


@pytest.fixture
def guarded(site: Site, tmp_path: Path, docker_client: DockerClient) -> Iterator[Registry]:
    """A registry that gives its only image to who logs in."""
    require("docker")
    site.cli("run", IMAGE, "--", "true")  # makes the image
    login = {"username": "user", "password": PASSWORD}
    with run_registry(tmp_path, auth=True) as made:
        docker_client.images.get(IMAGE).tag(f"{made.host}/team/tool", "1")
        docker_client.api.push(f"{made.host}/team/tool", "1", auth_config=login)
        docker_client.images.remove(f"{made.host}/team/tool:1")
        yield made


def test_registry_login_lets_its_owner_run_private_images(
    site: Site, guarded: Registry, tmp_path: Path, docker_client: DockerClient
) -> None:
    image = f"{guarded.host}/team/tool:1"
    refused = site.cli("run", image, "--", "true", check=False)
    assert refused.returncode == 125
    assert "registry login" in refused.stderr
    login = ("registry", "login", guarded.host, "-u", "user", "--password-stdin")
    assert guarded.host in site.cli(*login, stdin=f"{PASSWORD}\n").stdout
    assert PASSWORD not in (said := site.cli("registry", "list").stdout)
    assert guarded.host in said
    assert site.cli("run", image, "--", "echo", "in").stdout == "in\n"
    # An image that is built on it gets it with the same login.
    docker_client.images.remove(image)
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "Dockerfile").write_text(f"FROM {image}\nRUN echo built > /x\n")
    (tmp_path / "compose.yaml").write_text(
        "services: {x: {build: app, image: on/private, command: cat /x, restart: on-failure}}"
    )
    deploy = ("deploy", "-f", str(tmp_path / "compose.yaml"), "--name", "on-private", "--wait")
    assert site.cli(*deploy).returncode == 0
    wait_for(lambda: "built\n" in site.cli("logs", "on-private").stdout, what="its log", every_s=0.5)
    wait_for_built_image(site, "dms-build.local/private")
    assert site.cli("image", "pull", image).returncode == 0
    site.cli("registry", "logout", guarded.host, "--force")
    assert "no logins" in site.cli("registry", "list").stdout
