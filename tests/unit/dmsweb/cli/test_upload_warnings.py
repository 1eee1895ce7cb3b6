"""An upload names the private files that it sends, and the needed files that it leaves behind."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from capabilities.rules.product import ROOT
from deployments.spec.formats.ignore import DMSIGNORE, DOCKERIGNORE, IgnorePatterns, IgnoreRules
from dmsweb.cli.common.output import Output
from dmsweb.client.callbacks import CallbackReporter
from dmsweb.client.files import private_files
from dmsweb.client.files.ignore import (
    make_ignore_file_reader,
    warn_about_ignored_arguments,
    warn_about_unreadable_dockerignore,
)
from dmsweb.client.files.private_files import find_private_paths, warn_about_private_files

Capture = pytest.CaptureFixture[str]
PATTERNS = "secret.txt\ncafé\ndata/raw\n"


def write_folder(folder: Path, files: dict[str, str], encoding: str = "utf-8") -> IgnoreRules:
    """Write the files, and return the rules for an upload of the folder."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding=encoding)
    return IgnoreRules.for_upload(make_ignore_file_reader(folder))


@pytest.mark.parametrize("ignore_file", [DMSIGNORE, DOCKERIGNORE])
def test_dmsignore_copied_from_gitignore_still_warns_about_private_files_in_subfolders(
    tmp_path: Path, ignore_file: str, capfd: Capture
) -> None:
    files = dict.fromkeys([".env", "api/.env", "api/login.txt"], "")
    rules = write_folder(tmp_path, files | dict.fromkeys([".gitignore", ignore_file], ".env\nlogin.txt\n"))
    warn_about_private_files(Output(), tmp_path, "app", rules)
    warning = capfd.readouterr().err
    assert "app is sent with api/.env, api/login.txt\n" in warning
    assert str(tmp_path / ignore_file) in warning


@pytest.mark.parametrize(
    ("path", "text", "is_private"),
    [
        (".git/config", "url = https://ada:made-up@git.example.org/a.git", True),
        (".git/config", f"url = https://{'t' * 40}@git.example.org/a.git", True),
        (".git/config", "extraheader = AUTHORIZATION: basic made-up", True),
        (".git/modules/lib/config", "url = https://ada:made-up@git.example.org/a.git", True),
        (".git/config", "url = https://ada@git.example.org:8443/a.git", False),
        (".git/config", "url = ssh://git@git.example.org:22/a.git", False),
        (".npmrc", "//example.org/:_authToken=made-up", True),
        (".npmrc", "//example.org/:_authToken=${TOKEN}", False),
        ("tls/site.pem", "-----BEGIN PRIVATE KEY-----", True),
        ("tls/site.pem", "-----BEGIN CERTIFICATE-----", False),
        ("deploy/prod.env", "", True),
        ("deploy/id_ed25519", "", True),
        ("deploy/id_ed25519.pub", "", False),
        (".env.local.example", "", False),
    ],
)
def test_private_file_is_known_by_name_or_content(
    tmp_path: Path, path: str, text: str, is_private: bool
) -> None:
    rules = write_folder(tmp_path, {path: text, DMSIGNORE: "other"})
    assert find_private_paths(tmp_path, rules) == ((path,) if is_private else ())


def test_private_file_is_found_even_among_many_other_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(private_files, "GITIGNORE_MAX_ENTRIES", 3)
    rules = write_folder(tmp_path, dict.fromkeys([".gitignore", "a/1", "a/2", "a/3", "z/z/.env"], ""))
    assert find_private_paths(tmp_path, rules) == ("z/z/.env",)


def test_gitignore_of_subfolder_counts_in_any_encoding(tmp_path: Path) -> None:
    rules = write_folder(
        tmp_path, {"api/.gitignore": "/login.txt", "api/login.txt": "", "login.txt": ""}, "utf-16"
    )
    assert find_private_paths(tmp_path, rules) == ("api/login.txt",)


def test_python_api_logs_the_private_files_warning_without_a_callback(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rules = write_folder(tmp_path, {".env": ""})
    warn_about_private_files(CallbackReporter(None, None), tmp_path, "app", rules)
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "app is sent with .env" in caplog.text


def test_browser_uses_the_same_private_file_patterns() -> None:
    script = (ROOT / "static/dms/private.js").read_text()
    for name in ("PRIVATE_NAME", "SUSPECT_PATH", "CREDENTIALS"):
        assert f"const {name} = /{getattr(private_files, name).pattern}/i;" in script


@pytest.mark.parametrize(
    "content",
    [
        *(
            PATTERNS.encode(name)
            for name in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252")
        ),
        PATTERNS.replace("\n", "\r").encode(),
        PATTERNS.replace("/", "\\").encode(),
        PATTERNS.replace("é", "e\u0301").encode(),
        "secret.txt\ncafé\n".encode() + "data/raw\r\n".encode("utf-16-le"),
    ],
)
def test_dmsignore_is_read_in_any_encoding(content: bytes) -> None:
    patterns = IgnorePatterns(content, DMSIGNORE)
    paths = ["secret.txt", "café", "data/raw/a", "data/clean", "main.py"]
    assert list(filter(patterns.matches, paths)) == paths[:3]


def test_plain_dmsignore_means_the_same_as_dockerignore() -> None:
    generator = random.Random(1)
    pieces, paths = ["a", "b", "*", "**", "?", "[ab]", r"\*"], ["a", "b", "*", "a/b", "b/a/a", "ab/b"]
    for _ in range(200):
        lines = (generator.choice(["", "!"]) + "/".join(generator.choices(pieces, k=2)) for _ in range(3))
        content = "\n".join(lines).encode()
        ours, dockers = IgnorePatterns(content, DMSIGNORE), IgnorePatterns(content, DOCKERIGNORE)
        assert list(map(ours.matches, paths)) == list(map(dockers.matches, paths)), content


@pytest.mark.parametrize(("encoding", "is_read"), [("utf-16", False), ("utf-8-sig", True)])
def test_dockerignore_that_docker_cannot_read_causes_a_warning(
    tmp_path: Path, encoding: str, is_read: bool, capfd: Capture
) -> None:
    rules = write_folder(tmp_path, {DOCKERIGNORE: "secret.txt\r\n"}, encoding)
    warn_about_unreadable_dockerignore(Output(), tmp_path, rules)
    assert rules.matches(b"secret.txt") == is_read
    assert ("save it as UTF-8" in capfd.readouterr().err) != is_read


@pytest.mark.parametrize(
    ("command", "workdir", "is_named"),
    [
        (["python", "scripts/train.py"], "", True),
        (["python", "train.py"], "/work/scripts", True),
        (["sh", "-c", "python './scripts/train.py'; ls"], "", True),
        (["launch", "--script=/work/scripts/train.py"], "", True),
        (["python", "-m", "scripts.train"], "", True),
        (["python", "main.py", "--out", "scripts", "it's " + "long" * 2_000], "", False),
        (["python", "scripts/train.py"], "/app", False),
    ],
)
def test_ignored_file_in_the_command_causes_a_warning(
    tmp_path: Path, command: list[str], workdir: str, is_named: bool, capfd: Capture
) -> None:
    rules = write_folder(tmp_path, {DOCKERIGNORE: "scripts", "scripts/train.py": "", "main.py": ""})
    warn_about_ignored_arguments(Output(), tmp_path, rules, command, mount="/work", workdir=workdir)
    assert capfd.readouterr().err.count("the command names scripts/train.py") == is_named
