"""A day's work on Docker 28 with the containerd image store, and on Podman."""

from pathlib import Path

import pytest

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.launcher.newer.running import newer_engine
from tests.support.live.operations import IMAGE, onboard_when_free
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import Site, running_site

DOCKERFILE = f"""
FROM {IMAGE} AS make
ARG WORD
RUN mkdir /out && echo "$WORD from the build" > /out/index.html
FROM {IMAGE}
COPY --from=make /out /srv
RUN mkdir /data && echo seeded > /data/seed
EXPOSE 8080
CMD ["httpd", "-f", "-p", "8080", "-h", "/srv"]
"""
COMPOSE = """
name: shop
services:
  web:
    build: {context: web, args: [WORD=%s]}
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, wget, -q, -O, "-", "http://127.0.0.1:8080/"], interval: 1s}
    deploy: &small {resources: {limits: {cpus: "0.3", memory: 64M}}}
  client:
    image: dms.local/base:1
    init: true
    depends_on: {web: {condition: service_healthy}}
    command: sh -c 'wget -q -O /tmp/first http://web:8080/ && sleep 900'
    deploy: *small
volumes: {data: {}}
"""


def opened(site: Site) -> str:
    """Return the text that a browser shows at the address of `web`."""
    address = site.json("open", "shop", "web", "--no-browser")["address"]
    with run_chromium() as browser, open_window(browser, site) as window:
        log_in(window)
        window.page.goto(address)
        return window.page.inner_text("body")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", rotate(["docker_28", "podman"], 1, others=pytest.mark.soak))
def test_the_demo_a_built_project_its_update_and_results_work(name: str, tmp_path: Path) -> None:
    (tmp_path / "web").mkdir()
    (tmp_path / "web" / "Dockerfile").write_text(DOCKERFILE)
    file = tmp_path / "compose.yaml"
    with newer_engine(require(name)) as engine, engine.entered(), running_site() as site:

        def inside(service: str, script: str) -> str:
            return site.cli("exec", "shop", service, "--", "sh", "-c", script).stdout

        checks = {check["name"]: check for check in site.json("doctor")["checks"]}
        assert ("Podman 5" if name == "podman" else "Docker Engine") in checks["docker"]["detail"]
        assert ("`links`" in checks.get("engine", {}).get("detail", "")) == (name == "podman")
        onboard_when_free(site)
        demo = site.json("demo", "--once", timeout_s=200)
        assert (demo["status"], demo["executor"]) == ("Completed", "docker")

        file.write_text(COMPOSE % "hello")
        site.cli("apply", "-f", str(file), "--wait", timeout_s=200)
        assert wait_for(lambda: inside("client", "cat /tmp/first; true")) == "hello from the build\n"
        inside("web", "echo written >> /data/seed")

        file.write_text(COMPOSE % "again")
        site.cli("apply", "-f", str(file), "--wait", timeout_s=200)
        assert inside("client", "wget -q -O - http://web:8080/") == "again from the build\n"
        assert opened(site) == "again from the build"
        assert inside("web", "cat /data/seed") == "seeded\nwritten\n"
        site.cli("stop", "shop", "--wait")

        carried = ("--upload", str(tmp_path / "web"), "--results", f"out:{tmp_path}/back")
        site.cli("run", *carried, IMAGE, "--", "sh", "-c", "mkdir out && cp Dockerfile out/")
        assert (tmp_path / "back" / "Dockerfile").read_text() == DOCKERFILE
