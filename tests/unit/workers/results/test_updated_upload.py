"""A script that has waited for another one gets its files, but no code or settings of a lender."""

import json
from pathlib import Path

import pytest

from deployments.formats.entries import FILE
from deployments.formats.selection.local_git_rules import LocalGitRules
from deployments.formats.selection.model import SelectionRequest
from deployments.models import Allocation
from deployments.results.rules.descriptions import ORIGINALS_FILE, AttemptResults, FolderChanges
from deployments.results.versions import record_results
from dmsweb.client.selection.local_folder import LocalFolder, load_local_git_rules
from dmsweb.client.uploads.scan import scan_into_bundle
from tests.support.folders import write_files
from tests.support.node.remote_logs import here, row, there
from tests.support.rows import make_spec_document
from workers.results.chained import apply_results_to_upload
from workers.results.store import ResultsStore
from workers.uploads.store import BundleStore

__all__ = ["here", "row", "there"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def store_folder(store: BundleStore, folder: Path) -> str:
    return store.commit_bundle(scan_into_bundle(folder, lambda _, data: store.add(data)).digest).digest


def apply_results(
    row: Allocation, own: Path, results: Path, *, git_rules: LocalGitRules | None = None
) -> dict[str, str]:
    """Return the files of an upload after the job's results."""
    store = ResultsStore.for_job(row)
    row.spec, row.status = make_spec_document(keep_changes="/work"), "completed"
    row.save()
    record_results(row, AttemptResults(places=("/work",), paths=("/work",)), store_folder(store, results))
    digest = apply_results_to_upload(row.owner, store_folder(store, own), [row], git_rules=git_rules)
    return {
        entry.path.decode(): b"".join(store.content(entry)).decode()
        for entry in store.read_entries(digest)
        if entry.type == FILE
    }


def test_result_of_another_type_replaces_no_code_or_settings(row: Allocation, tmp_path: Path) -> None:
    own = {"conf/lr.yaml": "own", "model.py": "own"}
    upload = write_files(tmp_path / "upload", own | {"cache/old": "own"})
    changes = FolderChanges(folder="/work", deleted=dict.fromkeys(["conf/lr.yaml", "cache/old"], ""))
    theirs = {"out/lr.yaml": "theirs", "cache": "theirs"}
    results = write_files(tmp_path / "results", {ORIGINALS_FILE: json.dumps(changes.document())})
    write_files(results / "0", theirs | {"model.py/x": "theirs"})
    (results / "0/conf").symlink_to("out")

    assert apply_results(row, upload, results) == own | theirs


@pytest.mark.parametrize(
    ("site", "adds_private", "has_ignored"),
    [("", False, False), ("", True, True), ("did:key:lender", False, True)],
)
def test_ignored_results_of_an_own_machine_need_consent(
    row: Allocation, tmp_path: Path, site: str, adds_private: bool, has_ignored: bool
) -> None:
    row.node.site = site
    rules = {".gitignore": "data/\n", "out/.gitignore": "*.pt\n"}
    upload = write_files(tmp_path / "upload", rules | {"data/sent": "old"})
    public = {"data/sent": "new", "out/loss.csv": "new"}
    ignored = {"data/patients": "new", "out/model.pt": "new"}
    write_files(tmp_path / "results/0", public | ignored)

    files = apply_results(
        row, upload, tmp_path / "results", git_rules=None if adds_private else LocalGitRules()
    )

    assert files == rules | public | (ignored if has_ignored else {})


def test_rules_of_git_that_the_upload_lacks_count_too(
    row: Allocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    row.node.site = ""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(write_files(tmp_path / "config", {"git/ignore": "*.dcm"})))
    repository = {".git/HEAD": "", ".git/info/exclude": "/lab/scans", ".gitignore": "lab/*.pt"}
    repository |= {"lab/.gitignore": "!demo.dcm", "lab/cache/.gitignore": "*"}
    repository |= {"lab/lib/.git/HEAD": "", "lab/lib/.git/info/exclude": "/notes"}
    lab = write_files(tmp_path / "repository", repository) / "lab"
    metadata = load_local_git_rules(lab, LocalFolder(lab).select_files(SelectionRequest())).to_metadata()
    upload = write_files(tmp_path / "upload", {".gitignore": "!demo.dcm"})
    public = {"demo.dcm", "notes", "out/scans"}
    write_files(tmp_path / "results/0", [*public, "a.dcm", "scans/a", "model.pt", "cache/a", "lib/notes"])

    files = apply_results(row, upload, tmp_path / "results", git_rules=LocalGitRules.from_metadata(metadata))

    assert files.keys() == {".gitignore", *public}


def test_unreadable_rules_of_git_ignore_all_new_results(row: Allocation, tmp_path: Path) -> None:
    row.node.site = ""
    upload = write_files(tmp_path / "upload", {"sent": "old"})
    write_files(tmp_path / "results/0", {"sent": "new", "out/model": "new"})
    rules = LocalGitRules.from_metadata({"local_git_rules": '{"repositories": 1}'})

    assert apply_results(row, upload, tmp_path / "results", git_rules=rules) == {"sent": "new"}
