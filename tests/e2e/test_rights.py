"""The command line says what is public, and why a followed log has ended."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.engine import connect_to_engine
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.services import wait_for
from tests.support.site import ROOT, Site

TICKS = make_ensemble("trap exit TERM; while true; do echo tick; sleep 0.2; done", image=IMAGE)


@pytest.fixture
def deployment(site: Site) -> str:
    connect_to_engine().close()
    made = deploy(site, TICKS, Name="ticks")
    wait_for_status(site, made, "Running")
    return made


@pytest.mark.ci
def test_followed_log_ends_with_a_reason_when_the_account_is_disabled(site: Site, deployment: str) -> None:
    site.cli("people", "add", "follower", "--role", "viewer")
    site.cli("share", deployment, "follower")
    token = site.json("people", "token", "follower")["token"]
    words = [str(ROOT / "dms"), "--url", site.url, "--token", token, "logs", "--follow", deployment]
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    of_other_tests = len(site.log("web"))
    with subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as command:
        try:
            assert command.stdout is not None and command.stdout.readline() == b"tick\n"
            # The command also asks for a list each second. Refused there, it would end before the site has acted.
            command.send_signal(signal.SIGSTOP)
            site.cli("people", "disable", "follower")
            wait_for(
                lambda: "is broken off" in site.log("web")[of_other_tests:], what="the end of the stream"
            )
            command.send_signal(signal.SIGCONT)
            assert b"does not accept the token" in command.communicate(timeout=60)[1]
        finally:
            command.kill()
    log = site.log("web")[of_other_tests:]
    assert "is broken off" in log and "without completing" not in log
    site.cli("people", "enable", "follower")
    assert "ticks" in site.cli("--url", site.url, "--token", token, "show", deployment).stdout
    shut_down(site, deployment)


def test_deploy_show_and_list_mark_a_published_service_as_public(
    site: Site, deployment: str, tmp_path: Path
) -> None:
    site.cli("publish", deployment, "80", "--to", "everybody")
    (tmp_path / "ticks.yaml").write_text(site.read(f"/deployments/{deployment}/")["source"])
    deployed = site.cli("deploy", "-f", str(tmp_path / "ticks.yaml"), "--name", "ticks", "--replace", "--yes")
    second = deployed.stdout.split()[0]
    try:
        said = "public: everybody can open port 80"
        assert said in deployed.stderr
        wait_for_status(
            site, second, "Running"
        )  # it takes the publication over when the former version has ended
        assert said in site.cli("show", second).stdout
        assert site.cli("get", "deployments", "--search", "ticks").stdout.count("everybody") == 1
    finally:
        shut_down(site, second)
