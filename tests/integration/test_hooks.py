"""Hooks on the real engine: their output, their failures, their limits, and a worker that dies meanwhile."""

from dataclasses import replace
from typing import Any

import pytest
from docker import DockerClient

from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.workers.stopping import Interrupted
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from tests.support.runner import make_start_action
from workers.docker.hooks import hook_runner
from workers.logs.source import AllocationLogs
from workers.runner.request import build_execution_request

pytestmark = pytest.mark.django_db(transaction=True)
__all__ = ["site"]

SERVES = "trap 'echo stopped; exit' TERM; echo serves; sleep 600 & wait"
DATA = [{"type": "local", "src": "data", "mount_destination": "/v"}]


def deployed(site: SteppedSite, script: str = SERVES, **scripts: list[str]) -> Deployment:
    tree: dict[str, Any] = make_container("sh", "-c", script, volume=DATA)
    tree["execution"] |= {kind: [{"cmd": ["sh", "-c", one]} for one in own] for kind, own in scripts.items()}
    return site.deploy({"app": tree})


def reaches(site: SteppedSite, deployment: Deployment, status: str) -> Allocation:
    site.until(Deployment.objects.filter(pk=deployment.pk, status=status).exists, status)
    return get_allocation(deployment, "app")


def log(app: Allocation, **asked: Any) -> list[str]:
    return b"".join(AllocationLogs().read(app.pk, LogQuery(**asked))).decode().splitlines()


def timeline(deployment: Deployment) -> str:
    return "\n".join(deployment.events.values_list("text", flat=True))


def left(engine: DockerClient, deployment: Deployment) -> list[object]:
    return list(engine.api.containers(all=True, filters={"label": f"dms.deployment={deployment.pk}"}))


def stopped(site: SteppedSite, deployment: Deployment) -> Allocation:
    request_deployment_stop(deployment, StopRequested("alice"))
    return reaches(site, deployment, states.COMPLETED)


def test_the_log_has_the_output_of_all_hooks_in_its_order(site: SteppedSite) -> None:
    deployment = deployed(
        site,
        pre_start=["printf first", "echo second >&2"],
        post_start=["sleep 0.5; echo after"],
        pre_stop=["echo leaves; exit 3", "echo never"],
    )
    app = reaches(site, deployment, states.RUNNING)
    assert log(app) == ["first", "second", "serves", "after"]
    assert (log(app, tail=2), log(app, stream="stderr")) == (["serves", "after"], ["second"])
    followed = AllocationLogs().read(app.pk, LogQuery(follow=True))
    seen = b""
    while b"after" not in seen:
        seen += next(followed)
    stopped(site, deployment)
    assert (seen + b"".join(followed)).decode().splitlines() == log(app)
    assert log(app) == ["first", "second", "serves", "after", "leaves", "stopped"]
    assert "exit code 3 from its pre_stop hook 1; attempt 1 is stopped all the same" in timeline(deployment)


@pytest.mark.parametrize(("kind", "lines"), [("post_start", ["serves", "why"])])
def test_a_hook_that_fails_fails_the_start(
    site: SteppedSite, docker_client: DockerClient, kind: str, lines: list[str]
) -> None:
    deployment = deployed(site, **{kind: ["sleep 0.5", "echo why; exit 7", "echo never"]})
    assert log(reaches(site, deployment, states.FAILED)) == lines
    assert f"app failed with exit code 7 from its {kind} hook 2" in timeline(deployment)
    assert left(docker_client, deployment) == []


def die_in_hook(site: SteppedSite, app: Allocation) -> None:
    """Start an allocation as a worker does that ends once a hook has printed `begun`."""

    def cancelled() -> bool:
        if b"begun" in b"".join(site.docker.read_logs(app.execution_id, stream="both")):
            raise Interrupted
        return False

    with pytest.raises(Interrupted):
        site.docker.start(
            replace(
                build_execution_request(make_start_action(app)),
                cancelled=cancelled,
                progress=lambda text: None,
            )
        )


def test_a_hook_has_the_limits_of_its_allocation_and_ends_with_it(
    site: SteppedSite, docker_client: DockerClient
) -> None:
    deployment = deployed(site, pre_start=["echo begun; sleep 600"])
    die_in_hook(site, get_allocation(deployment, "app"))
    configs = [
        docker_client.api.inspect_container(one)["HostConfig"] for one in left(docker_client, deployment)
    ]
    for key in ("Memory", "PidsLimit", "CapDrop", "SecurityOpt", "Privileged"):
        assert configs[0][key] == configs[1][key]
    assert configs[0]["NanoCpus"] == get_allocation(deployment, "app").resources.cpu_centicores * 10_000_000
    stopped(site, deployment)
    assert left(docker_client, deployment) == []


def test_a_hook_that_fills_the_disk_is_ended(site: SteppedSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hook_runner, "DISK_EVERY_S", 0.2)
    tree = make_container("true")
    tree["resources"]["disk"] = {"size": "1MiB"}
    tree["execution"]["pre_start"] = [{"cmd": ["sh", "-c", "head -c 3000000 /dev/zero > /big; sleep 600"]}]
    app = reaches(site, site.deploy({"app": tree}), states.FAILED)
    assert (app.reason, app.detail.startswith("its pre_start hook 1 wrote")) == ("disk_limit", True)
