"""A folder travels with `run`, and what the command writes comes back."""

import json
import os
import re
import stat
from pathlib import Path

import httpx

from tests.support.live.secret_leaks import VALUE, find_leaking_files
from tests.support.site import Site

IMAGE = "dms.local/base:1"
SCRIPT = """
set -e
test "$(pwd)" = /work && test ! -e left-behind && test ! -e .env
test run.sh -ot .dmsignore || exit 9
mkdir -p out/empty out/private
printf %s "$TOKEN" | wc -c > out/length
cat data/*.bin > out/private/all.bin
ln -s private/all.bin out/link
touch -r run.sh out/length
chmod 700 out/private && chmod 4751 out/length
touch "out/a name of $(printf 'two\\nlines')"
exit 3
"""


def tree(folder: Path) -> dict[bytes, tuple[int, bytes]]:
    """Return the type and mode, and the content, of everything in a folder."""
    found = {}
    for path in folder.rglob("*"):
        status = path.lstat()
        content = b""
        if path.is_symlink():
            content = os.fsencode(path.readlink())
        elif path.is_file():
            content = path.read_bytes()
        found[os.fsencode(path.relative_to(folder))] = (status.st_mode, content)
    return found


def pages(site: Site) -> str:
    """Return the text of the pages on which a deployment or a secret is shown."""
    with httpx.Client(base_url=site.url, trust_env=False, timeout=60, follow_redirects=True) as http:
        link = site.json("people", "login-link")["login_url"]
        token = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', http.get(link).text)
        assert token
        http.post(link, data={"csrfmiddlewaretoken": token[1]}, headers={"Referer": link})
        keys = [row["id"] for row in site.read("/deployments/")["items"]]
        tabs = [f"/deployments/{key}/{tab}" for key in keys for tab in ("", "settings/", "details/")]
        found = {path: http.get(path) for path in ("/secrets/", "/audit/", *tabs)}
        assert [path for path, answer in found.items() if answer.url.path != path] == []
        return "".join(answer.text for answer in found.values())


def test_results_are_returned_and_the_secret_does_not_leak(site: Site, tmp_path: Path) -> None:
    folder = tmp_path / "project"
    (folder / "data").mkdir(parents=True)
    blobs = [os.urandom(700_000), os.urandom(100), b""]
    for number, blob in enumerate(blobs):
        (folder / "data" / f"{number}.bin").write_bytes(blob)
    (folder / "run.sh").write_text(SCRIPT)
    os.utime(folder / "run.sh", (1_600_000_000, 1_600_000_000))
    (folder / ".env").write_text(f"TOKEN='{VALUE}'\n")
    (folder / "left-behind").write_text("x")
    (folder / ".dmsignore").write_text("left-*\n")
    wanted = {
        b"empty": (stat.S_IFDIR | 0o755, b""),
        b"private": (stat.S_IFDIR | 0o700, b""),
        b"private/all.bin": (stat.S_IFREG | 0o644, b"".join(blobs)),
        b"length": (stat.S_IFREG | 0o751, b"%d\n" % len(VALUE)),
        b"link": (stat.S_IFLNK | 0o777, b"private/all.bin"),
        b"a name of two\nlines": (stat.S_IFREG | 0o644, b""),
    }
    out = tmp_path / "out"
    options = ("--upload", str(folder), "--results", f"out:{out}", "--results", "none", "--secret", "TOKEN")

    done = site.cli("run", *options, IMAGE, "--", "sh", "run.sh", check=False)

    assert done.returncode == 3, done.stderr
    assert tree(out) == wanted and "there is no /work/none" in done.stderr
    assert (out / "length").stat().st_mtime == 1_600_000_000
    assert VALUE not in pages(site)
    for resource in ("audit", "events", "deployments", "allocations"):
        assert VALUE not in json.dumps(site.read(f"/{resource}/", limit=200))
    assert find_leaking_files(site, tmp_path / "backup") == []
    site.cli("secrets", "delete", "run.TOKEN.1", "--force")


def test_rm_keeps_a_deployment_whose_results_could_not_be_fetched(site: Site, tmp_path: Path) -> None:
    out = tmp_path / "out"
    out.write_text("in the way")
    script = "mkdir /tmp/run3; echo weights > /tmp/run3/model; mkfifo /tmp/run3/pipe; ln -s run3 /tmp/out"
    command = ["run", "--rm", "--name", "only-copy", "--results", f"/tmp/out:{out}"]
    done = site.cli(*command, IMAGE, "--", "sh", "-c", script, check=False)
    assert done.returncode == 125 and "the deployment stays" in done.stderr
    site.cli("cp", "only-copy:/tmp/out", str(tmp_path / "again"))
    assert tree(tmp_path / "again") == {b"model": (stat.S_IFREG | 0o644, b"weights\n")}
    assert out.read_text() == "in the way"
