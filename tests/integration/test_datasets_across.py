"""A model comes from a hub into a volume, and a dataset goes to a lent machine."""

import hashlib
import random
from contextlib import ExitStack

from tests.support.hub import COMMITS, MODELS, TOKEN, run_hub
from tests.support.multisite.deployments import WEB, get_peer_id, write_ensemble
from tests.support.multisite.volumes import list_volume_folders
from tests.support.services import wait_for
from tests.support.testbed import Bed

IMAGE = "dms.local/base:1"


def write_reader_ensemble(folder, site, dataset, script):
    execution = {"type": "docker", "image": IMAGE, "cmd": ["sh", "-c", script]}
    task = WEB | {"type": "task", "execution": execution | {"files": [{"path": "/data", "dataset": dataset}]}}
    node = {"allocations": ["read"], "peer": get_peer_id(site)}
    return write_ensemble(folder, {"version": "V1", "allocations": {"read": task}, "nodes": {"n": node}})


def list_large_files(site, volume):
    files = site.home.glob(f"work/volumes/*/{volume}/**/*")
    return [file for file in files if file.is_file() and file.stat().st_size > 100_000]


def read_volume_files(site, volume):
    (folder,) = list_volume_folders(site, volume)
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def test_model_is_downloaded_at_its_revision_using_only_the_given_token(idle: Bed):
    home, _, hub_machine = idle.sites
    home.cli("secrets", "set", "HUB", stdin=TOKEN)
    with ExitStack() as stack:
        with hub_machine.inside.entered():
            hub = stack.enter_context(run_hub(hub_machine.address))
        options = ("--endpoint", hub.url, "--no-firewall", "--own-machines")
        fill = ("volumes", "fill", "tiny", "hf://lab/tiny@v1", *options)
        refused = home.cli(*fill, check=False)
        assert (refused.returncode, "was not fetched" in refused.stderr) == (1, True), refused.stderr
        assert {credential for _, credential in hub.asked} == {""}
        done = home.cli(*fill, "--secret", "HUB")
    assert read_volume_files(home, "tiny") == MODELS[COMMITS["v1"]]
    assert COMMITS["v1"] in done.stdout
    assert all("lab/tiny" in path for path, _ in hub.asked)


def test_dataset_reaches_a_lent_machine_only_if_allowed_and_leaves_it_when_withdrawn(idle: Bed, tmp_path):
    home, lent, _ = idle.sites
    weights = random.Random(7).randbytes(1 << 20)
    (tmp_path / "model").mkdir()
    (tmp_path / "model/model.bin").write_bytes(weights)
    home.cli("volumes", "sync", str(tmp_path / "model"), "model")
    home.cli("volumes", "publish", "model", "--wait")
    home.cli("volumes", "delete", "model")
    file = write_reader_ensemble(tmp_path, lent, "model", "md5sum </data/model.bin")
    deploy = ("deploy", "-f", file, "--wait", "--yes")

    assert "lent machines" in home.cli(*deploy, "--json", check=False).stdout
    assert not list_large_files(lent, ".dataset-copies")

    home.cli("volumes", "audience", "model", "--lent-machines")
    assert hashlib.md5(weights).hexdigest() in home.cli("logs", home.json(*deploy)["id"]).stdout
    assert list_large_files(lent, ".dataset-copies")

    home.cli("volumes", "withdraw", "model")
    wait_for(
        lambda: not (list_large_files(lent, ".dataset-copies") or list_large_files(home, ".datasets")),
        what="the deletion of the copy and the original",
        timeout_s=180,
    )
