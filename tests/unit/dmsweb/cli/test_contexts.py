"""Folders from which images are built, in the text of an ensemble."""

import io
import os
import tarfile
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.formats.ignore import IgnorePatterns
from dmsweb.client.selection.complete import select_build_context
from dmsweb.client.uploads.ensemble_file import make_context_packer, substitute_context_digests
from dmsweb.client.uploads.scan import scan_into_bundle
from dmsweb.client.uploads.uploads import Uploads
from workers.uploads.inputs import BundleBuildContext
from workers.uploads.store import BundleStore

TEXT = """\
allocations:
  web: &web   # {build: ./none}
    type: task
    executor: docker
    resources: {cpu: {cores: 1}, ram: {size: 1}, disk: {size: 1}}
    execution: {type: docker, build: ./app, cmd: [x]}
  two:
    <<: *web
    execution: {type: docker, build: {context: other, dockerfile_inline: FROM x}}
nodes: {n: {allocations: [web, two]}}
"""


def test_build_folders_are_replaced_by_their_digests(tmp_path: Path) -> None:
    (tmp_path / "app").mkdir()
    (tmp_path / "other").mkdir()
    uploads = Uploads()
    uploads.folder = tmp_path
    with pytest.raises(Refusal, match=r"there is no file \./app/Dockerfile"):
        substitute_context_digests(TEXT, make_context_packer(uploads))
    (tmp_path / "app" / "Dockerfile").write_text("FROM x")
    text = substitute_context_digests(TEXT, make_context_packer(uploads))
    app, other = (uploads.pack_build_context(*one) for one in (("./app", "Dockerfile"), ("other", "")))
    assert text == TEXT.replace("build: ./app", f'build: "{app}"').replace(": other", f': "{other}"')
    ensemble = parse_ensemble(text).require_ensemble()
    params = ensemble.allocations["web"].workload.document()
    assert (params["image"], params["build"]) == ("web", {"context": app})
    (first, second) = parse_ensemble(TEXT).errors
    assert "the folder './app' is not here" in first.message and second.line == 9


def test_dockerfile_is_uploaded_even_if_ignored(tmp_path: Path) -> None:
    (tmp_path / ".dockerignore").write_text("*\n")
    written(tmp_path, dict.fromkeys(["secret", "docker/other", "docker/web"], ""))
    ignored = select_build_context(tmp_path, "docker/web", set())
    paths = (b"secret", b"docker/other", b"docker/web")
    assert [ignored.matches(path) for path in paths] == [True, True, False]
    assert not ignored.matches_all(b"docker")


def written(top: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    return top


@pytest.mark.parametrize("by_command_line", [True, False])
@pytest.mark.parametrize(
    ("files", "left"),
    [
        ({".dockerignore": "**.key\nDockerfile"}, ["data/a"]),
        ({".dockerignore": "tls", ".dmsignore": "data\n!tls\n.dms*"}, ["Dockerfile"]),
        ({"Dockerfile.dockerignore": "tls\nDocker*", ".dockerignore": "data"}, ["data/a"]),
    ],
)
def test_build_context_excludes_what_docker_would_ignore(
    tmp_path: Path, files: dict[str, str], left: list[str], by_command_line: bool
) -> None:
    top = written(
        tmp_path / "top", {"Dockerfile": "FROM x", "tls/server.key": "private", "data/a": "", **files}
    )
    store = BundleStore(tmp_path / "store")
    ignored = select_build_context(top, "Dockerfile", set()) if by_command_line else None
    digest = scan_into_bundle(top, lambda _, data: store.add(data), ignored=ignored).digest
    assert by_command_line == (store.file(digest, "tls/server.key", 100) is None)
    folder = BundleBuildContext(store, digest, lambda: None, refetchable=False)
    with tarfile.open(fileobj=io.BytesIO(b"".join(folder.archive({".dockerignore": b""}, ["/"])))) as tar:
        assert [os.path.normpath(one.name) for one in tar if one.isreg()] == [".dockerignore", *left]
    assert folder.read("Dockerfile") == b"FROM x"


def test_changed_mtime_changes_the_mount_digest_but_not_the_build_digest(tmp_path: Path) -> None:
    written(tmp_path, {"Dockerfile": "FROM x", "source": ""})
    digests = []
    for time in (1, 2):
        os.utime(tmp_path / "source", (time, time))
        uploads = Uploads()
        digests.append(
            (uploads.pack_path(str(tmp_path)), uploads.pack_build_context(str(tmp_path), "Dockerfile"))
        )
    assert digests[0][0] != digests[1][0] and digests[0][1] == digests[1][1]


def test_pathological_ignore_pattern_terminates_and_an_invalid_one_is_reported() -> None:
    assert not IgnorePatterns(b"*a" * 200 + b"b\n" + b"**/" * 30_000 + b"c", "x").matches("a" * 250)
    with pytest.raises(Refusal, match=r"\.dockerignore, line 2: '\[a' is no pattern"):
        IgnorePatterns(b"a\n[a", ".dockerignore")
