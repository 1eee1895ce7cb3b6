"""Data comes from servers into volumes, goes as a dataset to lent machines, and along a chain over two sites."""

import hashlib
import io
import json
import random
import socket

import pytest
from minio import Minio

from tests.support.backups import S3_KEYS, run_s3_server
from tests.support.hub import COMMITS, MODELS, TABLE, TOKEN, run_hub
from tests.support.multisite.deployments import WEB, get_peer_id, get_status, write_ensemble
from tests.support.multisite.volumes import list_volume_folders
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(900)
IMAGE = "dms.local/base:1"
MODEL = random.Random(7).randbytes(20 << 20)


def beside(site):
    """Return this machine's address in the network of the test-bed. A container does not reach its loopback."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((site.address, 9))
        return probe.getsockname()[0]


def files_of(site, name):
    (folder,) = list_volume_folders(site, name)
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def fill(site, *words, **more):
    return site.cli("volumes", "fill", *words, timeout_s=300, **more)


def test_download_resumes_after_a_break_and_reaches_private_addresses_only_if_allowed(idle):
    home = idle.sites[0]
    with run_hub(beside(home)) as server:
        source = f"{server.url}/table.csv#sha256={hashlib.sha256(TABLE).hexdigest()}"
        assert fill(home, "table", source, "--own-machines", check=False).returncode == 1
        assert server.asked == []
        fill(home, "table:/raw", source, "--no-firewall", "--own-machines")
    assert files_of(home, "table") == {"raw/table.csv": TABLE}
    assert server.asked == [("/table.csv", "")] * 2


def test_model_is_downloaded_at_its_revision_using_only_the_given_token(idle):
    home = idle.sites[0]
    home.cli("secrets", "set", "HUB", stdin=TOKEN)
    with run_hub(beside(home)) as server:
        words = ("tiny", "hf://lab/tiny@v1", "--endpoint", server.url, "--no-firewall", "--own-machines")
        refused = fill(home, *words, check=False)
        assert (refused.returncode, "was not fetched" in refused.stderr) == (1, True)
        assert {credential for _, credential in server.asked} == {""}
        done = fill(home, *words, "--secret", "HUB")
    assert files_of(home, "tiny") == MODELS[COMMITS["v1"]]
    assert COMMITS["v1"] in done.stdout
    assert all("lab/tiny" in path for path, _ in server.asked)


def test_s3_download_fetches_only_objects_under_the_prefix(idle, tmp_path):
    home, (key_id, key) = idle.sites[0], S3_KEYS.values()
    home.cli("secrets", "set", "S3", stdin=f"{key_id}:{key}")
    with run_s3_server(tmp_path, beside(home)) as address:
        endpoint = address.removeprefix("s3:").removesuffix("/backups/site")
        client = Minio(endpoint.removeprefix("http://"), access_key=key_id, secret_key=key, secure=False)
        client.make_bucket("lab")
        for name in ("scans/a", "scans/deep/b", "scans-old/c"):
            client.put_object("lab", name, io.BytesIO(name.encode()), len(name))
        options = ("--endpoint", endpoint, "--secret", "S3", "--no-firewall", "--own-machines")
        fill(home, "objects", "s3://lab/scans", *options)
    assert files_of(home, "objects") == {"a": b"scans/a", "deep/b": b"scans/deep/b"}


def reader(folder, site, dataset, script="md5sum </data/model.bin"):
    execution = {"type": "docker", "image": IMAGE, "cmd": ["sh", "-c", script]}
    task = WEB | {"type": "task", "execution": execution | {"files": [{"path": "/data", "dataset": dataset}]}}
    node = {"allocations": ["read"], "peer": get_peer_id(site)}
    return write_ensemble(folder, {"version": "V1", "allocations": {"read": task}, "nodes": {"n": node}})


def stored(site, volume):
    """Return the large files of a store of datasets, by their inodes."""
    found = (file.stat() for file in site.home.glob(f"work/volumes/*/{volume}/**/*") if file.is_file())
    return {(one.st_ino, one.st_ctime_ns): one.st_size for one in found if one.st_size > 100_000}


def test_two_people_mount_a_dataset_here_and_on_a_lent_machine_until_it_is_withdrawn(idle, tmp_path):
    home, lent, _ = idle.sites
    (tmp_path / "model").mkdir()
    (tmp_path / "model/model.bin").write_bytes(MODEL)
    home.cli("volumes", "sync", str(tmp_path / "model"), "model")
    home.cli("people", "add", "fay", "--role", "deployer")
    fay = ("--url", home.url, "--token", home.json("people", "token", "fay")["token"])

    def deployed(site, *login, dataset="model"):
        file = reader(tmp_path, site, dataset)
        return home.cli("deploy", "-f", file, "--wait", "--yes", "--json", *login, check=False)

    def loads(site, *login):
        done = deployed(site, *login)
        assert done.returncode == 0, done.stdout
        return hashlib.md5(MODEL).hexdigest() in home.cli("logs", json.loads(done.stdout)["id"]).stdout

    home.cli("volumes", "publish", "model", "--wait")
    home.cli("volumes", "delete", "model")
    assert loads(home)
    assert list(stored(home, ".datasets").values()) == [len(MODEL)]
    assert "not published to you" in deployed(home, *fay).stdout
    assert "lent machines" in deployed(lent).stdout
    assert not stored(lent, ".dataset-copies")

    home.cli("volumes", "audience", "model", "--site", "--lent-machines")
    assert "has to travel" in home.cli("plan", "-f", reader(tmp_path, lent, "model")).stdout
    assert loads(lent)
    copy = stored(lent, ".dataset-copies")
    assert list(copy.values()) == [len(MODEL)]
    assert "already" in home.cli("plan", "-f", reader(tmp_path, lent, "model")).stdout
    assert loads(home, *fay)
    assert loads(lent, *fay)
    assert stored(lent, ".dataset-copies") == copy

    running = home.json("deploy", "-f", reader(tmp_path, lent, "model", "sleep 600"), "--yes")["id"]
    wait_for(lambda: get_status(home, running) == "Running", what="a reader", timeout_s=120)
    home.cli("volumes", "withdraw", "model")
    assert "withdrawn" in deployed(home, *fay).stdout
    assert home.cli("exec", running, "--", "wc", "-c", "/data/model.bin").stdout.split()[0] == str(len(MODEL))
    home.cli("stop", running, "--wait")
    wait_for(
        lambda: not (stored(lent, ".dataset-copies") or stored(home, ".datasets")),
        what="the end of the copy and the original",
        timeout_s=180,
        every_s=1,
    )


def test_prepare_grid_and_merge_chain_survives_client_exit_and_a_site_restart(idle):
    home = idle.sites[0]

    def submit(name, script, *options):
        size = ("--cpu", "0.4", "--ram", "64MiB", "--results", "/out", "--yes")
        return home.cli(
            "run", "-d", "--name", name, *size, *options, IMAGE, "--", "sh", "-c", script
        ).stdout.strip()

    def tasks(*states):
        return home.ask("/dms/node/deployment/info/array", ID="sweep", States=list(states))["Tasks"]

    submit("prepare", "sleep 3; mkdir /out; echo 1000 >/out/base")
    grid = ("--grid", "A=1,2", "--grid", "B=10,20,30,40", "--after", "prepare:/in")
    submit("sweep", "sleep 4; mkdir /out; echo $(($(cat /in/out/base) + A * B)) >/out/score", *grid)
    merge = submit("merge", "for i in $(seq 0 7); do cat /in/$i/out/score; done", "--after", "sweep:/in")

    wait_for(lambda: tasks("done"), what="the first tasks", timeout_s=300, every_s=0.3)
    idle.cli("kill", home.name)
    idle.cli("start", home.name)
    wait_for(
        lambda: get_status(home, merge) in ("Completed", "Failed"), what="the merge", timeout_s=600, every_s=1
    )
    scores = home.cli("logs", merge, "--raw").stdout.split()
    assert scores == [str(1000 + a * b) for a in (1, 2) for b in (10, 20, 30, 40)]
    assert len({task["Machine"] for task in tasks()}) > 1
    home.cli("array", "delete", "sweep")
