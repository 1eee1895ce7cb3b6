"""Files inside allocations and volumes on a running site: copied by the command line, seen and changed in a browser."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor, open_tab
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.site import ROOT, Site

# Files that would run as a part of the site if it served them carelessly, a picture, and a table.
PREPARED = r"""
mkdir -p /data/sub; cd /data
echo '<script>fetch("/api/v1/me/")</script>' > page.html
echo '<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>' > picture.svg
printf 'name,value\n<b>one</b>,1\n' > table.csv
printf 'R0lGODlhAQABAIAAAAAAAP///yH5BAEAAAAALAAAAAABAAEAAAIBRAA7' | base64 -d > dot.gif
while :; do sleep 0.2; done
"""


@pytest.fixture(scope="module")
def deployment(site: Site) -> Iterator[str]:
    """A service with files in a volume."""
    volumes = [{"name": "kept", "type": "local", "src": "kept", "mount_destination": "/data"}]
    made = deploy(site, make_ensemble(PREPARED, volume=volumes), Name="files")
    wait_for_status(site, made, "Running")
    yield made
    shut_down(site, made)


def cp(site: Site, *words: str, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    line = [str(ROOT / "dms"), "cp", *words]
    return subprocess.run(line, input=data, capture_output=True, timeout=120, env=environment)


@pytest.mark.ci
def test_folder_is_copied_in_and_out_unchanged(site: Site, deployment: str, tmp_path: Path) -> None:
    source = tmp_path / "work"
    (source / "empty").mkdir(parents=True)
    (source / "large").write_bytes(os.urandom(5 << 20))
    (source / "run").write_text("#!/bin/sh\n")
    (source / "run").chmod(0o750)
    (source / "link").symlink_to("run")
    sent = cp(site, str(source), "files:/tmp/")
    assert (sent.returncode, sent.stdout) == (0, b""), sent.stderr
    assert b"copied 3 files (5.0 MiB) to files:/tmp/" in sent.stderr
    assert cp(site, "files/here.one:/tmp/work", str(tmp_path / "back")).returncode == 0
    assert subprocess.run(["diff", "-r", "--no-dereference", source, tmp_path / "back"]).returncode == 0
    assert (tmp_path / "back/run").stat().st_mode == (source / "run").stat().st_mode
    assert (tmp_path / "back/empty").is_dir()
    archive = cp(site, "files:/tmp/work/.", "-").stdout
    assert cp(site, "-", "files:/tmp/again", data=archive).returncode == 0
    assert site.cli("exec", "files", "--", "cat", "/tmp/again/run").stdout == "#!/bin/sh\n"
    for words, message in (
        (("files:/tmp/nothing", str(tmp_path)), "/tmp/nothing does not exist"),
        (("a", "b"), "one side must be NAME:/path"),
    ):
        refused = site.cli("cp", *words, check=False)
        assert (refused.returncode, message in refused.stderr) == (1, True)
    told = site.read("/audit/", search="/dms/node/allocation/exec", limit=100)["items"]
    assert any(entry["request"].get("Command") == "download /tmp/work" for entry in told)


@pytest.mark.ci
def test_user_files_are_served_as_sandboxed_downloads(site: Site, deployment: str) -> None:
    base = f"/allocations/{deployment}_here.one/files/"
    with make_rest_client(site, site.token) as http:
        for name in ("page.html", "picture.svg"):
            answer = http.get(f"{base}content/", params={"path": f"/data/{name}"})
            assert answer.headers["Content-Type"] == "application/octet-stream"
            assert answer.headers["Content-Disposition"] == f'attachment; filename="{name}"'
            assert "sandbox" in answer.headers["Content-Security-Policy"]
            assert answer.headers["Last-Modified"].endswith(" GMT")
            shown = http.get(f"{base}content/", params={"path": f"/data/{name}", "show": "1"})
            assert shown.status_code == 409
        assert (
            http.get(f"{base}content/", params={"path": "/data/dot.gif", "show": "1"}).headers["Content-Type"]
            == "image/gif"
        )
        written = http.put(base, params={"path": "/data/sub/new"}, content=b"by rest")
        assert (written.status_code, written.json()) == (200, {"files": 1, "bytes": 7})
        assert http.get(f"{base}content/", params={"path": "/data/sub/new"}).content == b"by rest"
        assert http.delete(base, params={"path": "/data/sub/new"}).status_code == 200
        assert http.get(base, params={"path": "/data/sub"}).json()["entries"] == []
        assert http.get(base, params={"path": "/proc/1/root"}).status_code == 409


def test_browser_lists_uploads_and_deletes_files(
    site: Site, deployment: str, window: Visitor, tmp_path: Path
) -> None:
    page = window.open(f"/deployments/{deployment}/")
    open_tab(page, "Files")
    page.get_by_role("link", name="data", exact=True).click()
    page.get_by_role("link", name="table.csv", exact=True).click()
    expect(page.get_by_role("cell", name="<b>one</b>")).to_be_visible()
    page.get_by_role("link", name="data", exact=True).click()
    page.get_by_role("link", name="dot.gif", exact=True).click()
    expect(page.get_by_role("img", name="dot.gif")).to_have_js_property("naturalWidth", 1)
    # The same files by way of the volume.
    (volume,) = (one for one in site.read("/volumes/")["items"] if one["name"] == "kept")
    page = window.open(f"/volumes/{volume['id']}/")
    page.get_by_role("link", name="Files", exact=True).click()
    (tmp_path / "up load").write_bytes(b"x" * 700_000)
    page.locator("#files-input").set_input_files(tmp_path / "up load")
    expect(page.get_by_role("link", name="up load", exact=True)).to_be_visible()
    with page.expect_download() as begun:
        page.get_by_role("link", name="Download up load").click()
    assert Path(begun.value.path()).read_bytes() == b"x" * 700_000
    deep = tmp_path / "folder" / ("x" * 120) / "größe"
    deep.mkdir(parents=True)
    for number in range(3):
        (deep / f"{number}").write_bytes(b"%d" % number * 600_000)
    (tmp_path / "folder" / ".env").touch()
    page.locator("#files-folder").set_input_files(tmp_path / "folder")
    page.get_by_role("dialog", name="Send credentials?").get_by_role("button", name="Leave them out").click()
    expect(page.get_by_role("link", name="folder", exact=True)).to_be_visible()
    assert cp(site, "files:/data/folder", str(tmp_path / "back")).returncode == 0
    (tmp_path / "folder" / ".env").unlink()
    assert subprocess.run(["diff", "-r", tmp_path / "folder", tmp_path / "back"]).returncode == 0
    page.get_by_role("button", name="Delete up load").click()
    page.get_by_role("button", name="Delete it").click()
    expect(page.get_by_text("up load is deleted.")).to_be_visible()
    expect(page.get_by_role("link", name="up load", exact=True)).to_have_count(0)
