"""Containers and builds get the proxies of Docker's config.json. Docker's own client is the judge."""

import json
import subprocess
from functools import partial
from types import SimpleNamespace

import pytest

from node.firewall.rules.policy import Egress, Reach
from tests.support.require import require
from workers.docker import browse
from workers.docker.engine import Engine
from workers.docker.proxies import get_build_proxies, get_container_proxies
from workers.executors.order import ProxyGrant
from workers.images.base import REFERENCE

PASSWORD = "pr0xy-pa55word"
PLAIN = "http://127.0.0.1:9"
WITH_LOGIN = f"http://me:{PASSWORD}@127.0.0.1:9"
ADMINISTRATOR = partial(ProxyGrant, credentials=True, direct_hosts=("db",))
PODMAN = SimpleNamespace(traits=SimpleNamespace(podman=True), client=lambda: None, address="")


@pytest.fixture
def configure(tmp_path, monkeypatch):
    def write_config(**sections):
        (tmp_path / "config.json").write_text(json.dumps({"proxies": sections}))

    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    write_config(default={"httpProxy": WITH_LOGIN})
    return write_config


def parse_proxies(output):
    pairs = (line.split("=", 1) for line in output.splitlines() if "_proxy=" in line.lower())
    return dict(pairs)


@pytest.mark.parametrize("per_engine", [True])
def test_proxy_variables_match_those_of_the_docker_client(rig, configure, per_engine):
    engine = Engine()
    engine.client()
    section = {"httpProxy": WITH_LOGIN, "httpsProxy": PLAIN, "noProxy": ".lab"}
    configure(default=section | {"ftpProxy": PLAIN}, **({engine.address: section} if per_engine else {}))
    _, output = rig.run("env", get_proxy_grant=ADMINISTRATOR)
    command = [require("docker_client"), "run", "--rm", "--pull=never", "--network=none", REFERENCE, "env"]
    expected = parse_proxies(subprocess.check_output(command, text=True))
    assert get_build_proxies(engine, rig.request(get_proxy_grant=ADMINISTRATOR)) == expected
    for name in ("no_proxy", "NO_PROXY"):
        expected[name] += ",localhost,127.0.0.1,::1,.internal,db"
    assert parse_proxies(output) == expected


@pytest.mark.parametrize("get_proxies", [get_container_proxies, get_build_proxies])
def test_proxy_variables_depend_on_owner_egress_and_grant(rig, configure, get_proxies):
    engine = Engine()
    assert not any(get_proxies(engine, rig.request(is_guest=True)).values())
    for reach in (Reach.INTERNET, Reach.NOTHING):
        assert not any(
            get_proxies(engine, rig.request(egress=Egress(reach), get_proxy_grant=ADMINISTRATOR)).values()
        )
    configure(default={"httpProxy": "http://me:a@b/c@127.0.0.1:9", "allProxy": "me:a://b@127.0.0.1:9"})
    proxies = get_proxies(engine, rig.request())
    assert (proxies["HTTP_PROXY"], proxies["all_proxy"]) == (PLAIN, "127.0.0.1:9")


@pytest.mark.parametrize("get_proxies", [get_container_proxies, get_build_proxies])
def test_only_an_administrator_keeps_the_variables_of_the_podman_service(rig, configure, get_proxies):
    guarded = rig.request(egress=Egress(Reach.INTERNET), get_proxy_grant=ADMINISTRATOR)
    for request in (rig.request(is_guest=True), guarded):
        proxies = get_proxies(PODMAN, request)
        assert (proxies["http_proxy"], proxies["HTTPS_PROXY"]) == ("", "")
    proxies = get_proxies(PODMAN, rig.request())
    assert (proxies["http_proxy"], proxies["HTTPS_PROXY"]) == (PLAIN, "")
    assert "HTTPS_PROXY" not in get_proxies(PODMAN, rig.request(get_proxy_grant=ADMINISTRATOR))


def test_own_proxy_on_podman_fills_the_other_spelling(rig, configure):
    proxies = get_container_proxies(PODMAN, rig.request(params={"environment": [f"HTTPS_PROXY={PLAIN}"]}))
    assert proxies["https_proxy"] == PLAIN and "HTTPS_PROXY" not in proxies


def test_helper_container_gets_no_proxy(docker_client, configure):
    helper = browse.SidecarTerminal(Engine(), "", "import os; print('http_proxy' in os.environ)")
    try:
        assert helper.read() == ("stdout", b"False\n")
    finally:
        helper.close()


@pytest.mark.engines
def test_credentials_reach_a_build_but_not_its_image_log_or_cache_key(rig, build, configure, docker_client):
    dockerfile = f"""FROM {REFERENCE}
ARG http_proxy
ENV http_proxy=$http_proxy
RUN echo $http_proxy; echo ${{#http_proxy}} ${{#HTTP_PROXY}} > /lengths
"""
    for number, proxy in enumerate([WITH_LOGIN, WITH_LOGIN.replace("me:", "somebody:")]):
        configure(default={"httpProxy": proxy})
        request = build(f"{dockerfile}LABEL n={number}", "cat", "/lengths", get_proxy_grant=ADMINISTRATOR)
        rig.docker.start(request)
        rig.ended(request.execution_id)
        log = rig.text(request.execution_id)
        assert log.endswith(f"{len(WITH_LOGIN)} {len(WITH_LOGIN)}\n") and PASSWORD not in log
    image, api = build.image_of(request), docker_client.api
    steps = [api.inspect_image(step["Id"]) for step in api.history(image) if "missing" not in step["Id"]]
    assert PASSWORD.encode() not in b"".join(api.get_image(image)) + json.dumps(steps).encode()
