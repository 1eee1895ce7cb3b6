"""`volumes fill` resumes from every source, and replaces only its own unedited files."""

import os
import random
import socket
import threading
from functools import partial

import pytest

from tests.support.download_server import DownloadServer, hash_content
from tests.support.hub import COMMITS, MODELS, TOKEN, run_hub
from tests.support.require import require
from workers.volumes.fetch.download import DownloadError
from workers.volumes.fetch.program import download_from_hub, download_from_s3, download_from_web

pytestmark = pytest.mark.ci

DATA = random.Random(1).randbytes(1 << 19)
OWN = {
    ".cache/huggingface/token": b"mine",
    ".cache/huggingface/hub/model": b"1",
    ".cache/huggingface/.gitignore": b"x",
}


@pytest.fixture(autouse=True)
def only_loopback(monkeypatch):
    """Stop any client before it resolves another host, such as a cloud's endpoint or a metadata address."""
    resolve, other_hosts = socket.getaddrinfo, []

    def resolve_loopback(host, *arguments, **options):
        if host != "127.0.0.1":
            other_hosts.append(host)
            pytest.fail(f"a client wants to reach {host}")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_loopback)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_DISABLE_TELEMETRY", True)
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith("AWS_"):
            monkeypatch.delenv(name)
    yield
    assert other_hosts == []


@pytest.fixture
def server():
    with DownloadServer() as running:
        running.files["data"] = DATA
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        yield running
        running.shutdown()


@pytest.fixture(params=["web", "s3", "hub"])
def fill(request, server, tmp_path):
    return {
        "web": partial(download_from_web, f"{server.url}/lab/data", tmp_path, ""),
        "s3": partial(download_from_s3, "s3://lab", tmp_path, "", server.url, include=()),
        "hub": partial(download_from_hub, "hf://lab/model", tmp_path, "", server.url, include=()),
    }[request.param]


def read_files(folder):
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def stop_halfway(server, fill):
    server.budget = len(DATA) // 2
    with pytest.raises(DownloadError):
        fill()
    server.budget, server.sent_bytes = None, 0


@pytest.mark.parametrize("before", [{}, OWN], ids=["empty", "home"])
def test_hub_download_adds_only_the_files_of_the_revision(tmp_path, before):
    for name, data in before.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data)
    with run_hub("127.0.0.1") as server:
        download_from_hub("hf://lab/tiny@v1", tmp_path, TOKEN, server.url, [])
    assert read_files(tmp_path) == before | MODELS[COMMITS["v1"]]
    assert (tmp_path / ".cache").exists() == bool(before)


def test_second_run_resumes_a_partial_file(server, fill, tmp_path):
    stop_halfway(server, fill)
    fill()
    assert (read_files(tmp_path), server.sent_bytes) == ({"data": DATA}, len(DATA) // 2 + 1)


def test_two_versions_are_never_spliced(server, fill, tmp_path):
    stop_halfway(server, fill)
    server.files["data"] = DATA[::-1]
    fill()
    assert read_files(tmp_path) == server.files


@pytest.mark.parametrize("edited", [b"short", DATA[::-1]], ids=["other size", "same size"])
def test_edited_file_is_replaced_only_with_overwrite(fill, tmp_path, edited):
    fill()
    (tmp_path / "data").write_bytes(edited)
    os.utime(tmp_path / "data", (1, 1))  # the clock of the file system may not have ticked
    with pytest.raises(DownloadError, match=r"already has 'data'.*--overwrite"):
        fill()
    assert read_files(tmp_path) == {"data": edited}
    fill(overwrite=True)
    assert read_files(tmp_path) == {"data": DATA}


def test_equal_file_is_accepted_and_its_next_version_is_announced(server, fill, tmp_path, capsys):
    (tmp_path / "data").write_bytes(DATA)
    fill()
    assert "replacing" not in capsys.readouterr().out
    server.files["data"] = b"newer"
    fill()
    assert "replacing 'data'" in capsys.readouterr().out
    assert read_files(tmp_path) == server.files


def test_other_source_with_equal_name_size_and_time_is_refused(server, tmp_path):
    server.files = {"train/labels": b"1", "test/labels": b"2"}
    download_from_s3("s3://lab/train", tmp_path, "", server.url, ())
    with pytest.raises(DownloadError, match="already has 'labels'"):
        download_from_s3("s3://lab/test", tmp_path, "", server.url, ())
    assert read_files(tmp_path) == {"labels": b"1"}


def test_include_without_a_match_fails_and_names_the_files(fill):
    with pytest.raises(DownloadError, match=r"matches no file.*'data'"):
        fill(include=["DATA*"])


def test_wrong_hash_leaves_no_file(server, tmp_path):
    with pytest.raises(DownloadError, match=f"has the SHA-256 {hash_content(DATA)}"):
        download_from_web(f"{server.url}/lab/data#sha256=00", tmp_path, "")
    assert read_files(tmp_path) == {}


def test_huge_hub_file_is_downloaded_once_in_ranges(server, tmp_path, monkeypatch):
    monkeypatch.setattr("workers.volumes.fetch.web.RANGE_MAX_BYTES", len(DATA) // 8)
    for _ in range(2):
        download_from_hub("hf://lab/model", tmp_path, "", server.url, ())
    assert (read_files(tmp_path), server.sent_bytes) == ({"data": DATA}, len(DATA) + 8)


def test_new_files_and_folders_belong_to_the_owner_of_the_volume(server, tmp_path):
    require("root")
    os.chown(tmp_path, 1000, 100)
    server.files = {"deep/empty": b"", f"deep/{'n' * 255}": b"long name"}
    download_from_s3("s3://lab", tmp_path / "raw", "", server.url, ())
    assert read_files(tmp_path / "raw") == server.files
    assert {(path.stat().st_uid, path.stat().st_gid) for path in tmp_path.rglob("*")} == {(1000, 100)}


@pytest.mark.parametrize(("prefix", "listable"), [("scans", ""), ("scans", "scans/"), ("scans/a", "nothing")])
def test_restricted_key_reads_a_bucket_of_another_region(server, tmp_path, prefix, listable):
    server.files, server.region, server.listable_prefix = {"scans/a": b"1"}, "eu-north-1", listable
    download_from_s3(f"s3://lab/{prefix}", tmp_path, "id:key", server.url, ())
    assert read_files(tmp_path) == {"a": b"1"}


@pytest.mark.parametrize(("no_proxy", "logins"), [("", {"Basic bWU6cEBzcw=="}), ("127.0.0.1", set())])
def test_s3_uses_the_proxy_of_the_environment(server, tmp_path, monkeypatch, no_proxy, logins):
    monkeypatch.setenv("HTTP_PROXY", server.url.replace("//", "//me:p%40ss@"))
    monkeypatch.setenv("NO_PROXY", no_proxy)
    download_from_s3("s3://lab", tmp_path, "", server.url, ())
    assert (read_files(tmp_path), set(server.proxy_logins)) == (server.files, logins)
