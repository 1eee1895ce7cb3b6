"""The command line behind a proxy that loses every second response."""

from dataclasses import replace

import pytest

from tests.support.examples import is_soak
from tests.support.live.operations import IMAGE, deploy, make_ensemble, query_column, remove_all_work
from tests.support.lossy_proxy import run_lossy_proxy


@pytest.fixture
def proxy(site):
    with run_lossy_proxy(site.url) as running:
        yield running
    remove_all_work(site)


@pytest.fixture
def laptop(site, proxy, tmp_path):
    environment = {"DMS_URL": proxy.url, "DMS_TOKEN": site.token, "no_proxy": "*"}
    return replace(site, home=tmp_path / "laptop", environment=environment)


@pytest.fixture
def project(tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    return folder


def test_each_submission_creates_one_job(site, proxy, laptop, project):
    # The jobs wait for this one, which spares their containers.
    first = deploy(site, make_ensemble("trap exit TERM; while :; do sleep 1; done", kind="task"))
    names = [f"job-{number:02}" for number in range(50 if is_soak() else 2)]
    for name in names:
        (project / "input").write_text(name)
        laptop.cli(
            "run", "--detach", "--after", first, "--name", name, "--upload", str(project), IMAGE, "true"
        )
    assert (
        query_column(site, "SELECT name FROM deployments_deployment WHERE id != ? ORDER BY name", first)
        == names
    )
    assert proxy.dropped.count("/api/v1/dms/node/deployment/new") >= len(names) // 2
    assert "/api/v1/dms/node/deployment/files/add" in proxy.dropped
