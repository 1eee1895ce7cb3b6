"""REST is enough by itself: the manual's curl calls, and a client from openapi-python-client."""

import io
import os
import random
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.guide import FENCED
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site


def train_as_in_the_manual(site: Site, machine: str, folder: Path) -> None:
    require("jq")
    section = (ROOT / "docs/reference/rest-api.md").read_text().partition("## Train a project folder")[2]
    (_, compose), (_, script) = FENCED.findall(section)[:2]
    assert len(re.findall(r"\bapi ", script)) <= 5
    # More than any other request may have.
    samples = random.Random(1).randbytes(20 << 20)
    (folder / "samples").write_bytes(samples)
    (folder / "compose.yaml").write_text(compose)
    (folder / "train.sh").write_text("mkdir -p /out && tail -c 1000 samples > /out/model.pt\n")
    variables = {
        "DMS_URL": site.url.rstrip("/"),
        "DMS_TOKEN": site.token,
        "MACHINE": machine,
        "no_proxy": "*",
    }
    command = ["timeout", "240", "bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "Finished\n"), done.stderr
    assert (folder / "out" / "model.pt").read_bytes() == samples[-1000:]
    assert [place["node"] for place in site.read("/deployments/train/")["machines"]] == [machine]


def test_curl_trains_on_an_own_machine(site: Site, tmp_path: Path) -> None:
    train_as_in_the_manual(site, site.read("/machines/")["items"][0]["name"], tmp_path)


def test_first_example_of_the_manual_runs(site: Site) -> None:
    require("jq")
    introduction = (ROOT / "docs/reference/rest-api.md").read_text().partition("\n## ")[0]
    script = "\n".join(re.findall(r"^    (.+)", introduction, re.MULTILINE))
    script = script.replace("http://127.0.0.1:8765", site.url.rstrip("/")).replace(
        "curl", "curl --fail-with-body"
    )
    variables = os.environ | {"TOKEN": site.token, "no_proxy": "*"}
    command = ["timeout", "240", "bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    wait_for(lambda: not site.read("/deployments/?name=hello")["items"], timeout_s=60)


def test_generated_client_creates_lists_and_stops(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config.yaml").write_text("post_hooks: []\n")  # formatting takes longer than generating
    generate = [sys.executable, "-m", "openapi_python_client", "generate", "--meta=none", "--fail-on-warning"]
    paths = [f"--path={ROOT}/docs/openapi.json", "--config=config.yaml", "--output-path=generated_client"]
    done = subprocess.run([*generate, *paths], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    monkeypatch.syspath_prepend(tmp_path)
    models, types = import_module("generated_client.models"), import_module("generated_client.types")
    (tmp_path / ".env").write_text("IMAGE=dms.local/base:1\n")
    archive = subprocess.check_output(["tar", "-cf", "-", ".env"], cwd=tmp_path)

    with import_module("generated_client").AuthenticatedClient(site.url, site.token) as client:

        def call(operation: str, *keys: str, **arguments: object):
            answer = import_module(f"generated_client.api.{operation}").sync(
                *keys, client=client, **arguments
            )
            assert not isinstance(answer, models.Problem), answer
            return answer

        upload = call("images_and_uploads.uploads_create", body=types.File(io.BytesIO(archive)))
        compose = "services: {idle: {image: $IMAGE, command: sleep 600, init: true}}"
        created = call(
            "deployments.deployments_create", body=models.DeploymentsCreateBody(compose, upload=upload.id)
        )
        assert created.result.ensemble_id == created.id
        wait_for(
            lambda: call("deployments.deployments_retrieve", created.id).state == "Running", timeout_s=120
        )
        assert {row.id: row.state for row in call("deployments.deployments_list").items}[
            created.id
        ] == "Running"
        assert call("deployments.deployments_stop", created.id).id == created.id
        wait_for(
            lambda: call("deployments.deployments_retrieve", created.id).state == "Stopped", timeout_s=120
        )
        assert call("nodes.machines_list").total == 1
