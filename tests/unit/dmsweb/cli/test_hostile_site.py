"""A joined site with hostile responses changes nothing on the laptop outside the results, and gets nothing from it."""

import gzip
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click
import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.session import Session
from dmsweb.cli.main import cli, run
from dmsweb.client import Client, connections
from dmsweb.client.history.database import open_history
from dmsweb.client.history.jobs import JobRecord, save_job
from dmsweb.client.history.results import Producer, ResultHistory
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.selection.upload import UploadOptions, select_upload_files
from dmsweb.home import Home
from tests.support.archives import make_archive
from tests.support.hostile_site import PLANTED, HostileSite, snapshot_files
from tests.support.require import ROOT
from tests.support.scripted_site import JOB_ID, run_scripted_site
from workers.transfers.listing import VolumeEntry

OWN_FILES = {
    ".ssh/id_ed25519": "private key",
    "project/.git/config": "[core]",
    "project/.env": "TOKEN=secret",
    "project/.gitignore": "data\n",
    "project/conf/train.yaml": "lr: 1",
    "project/data/patients.csv": "private data",
    "project/run": "#!/bin/sh",
    "project/train.py": "print(1)",
    "other/train.py": "print(2)",
}
ATTACKS = [".env", ".git/config", ".git/hooks/post-commit", "conf/train.yaml", "run", "torch.py", "train.py"]
ESCAPES = "\x1b]52;c;cGxhbnRlZA==\x07\x1b[6n\x1b[2J\x1bP$q\x1b\\\x9b6n"
TIMEOUT_S = 120


@dataclass
class Laptop:
    """The person's files are below `top`, and commands run in `project`."""

    top: Path
    home: Home
    lender: HostileSite
    before: dict[str, bytes]

    @property
    def project(self) -> Path:
        return self.top / "project"

    def list_changes(self) -> set[str]:
        """Return the paths that have changed. Results under the mark of a job, which nothing runs, do not count."""
        marks = (Producer().mark, Producer(self.lender.site.deployment["id"]).mark)
        after = snapshot_files(self.top)
        changed = {path for path, _ in set(after.items()) ^ set(self.before.items())}
        return {path for path in changed if not path.endswith(marks)}

    def record_job(self, folder: Path) -> None:
        with open_history(self.home) as history:
            record = JobRecord(folder=folder, mappings=[ResultMapping.for_project(folder)])
            save_job(history, self.lender.site.deployment["id"], record)


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Laptop]:
    top, home = tmp_path.resolve() / "laptop", Home(tmp_path / "home")
    for name, content in OWN_FILES.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(content)
    (top / "project/run").chmod(0o755)
    monkeypatch.chdir(top / "project")
    monkeypatch.setenv("HOME", str(top))
    monkeypatch.setenv("DMS_HOME", str(home.root))
    for name in ("DMS_URL", "DMS_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    with run_scripted_site() as site:
        site.end()
        site.instances[0].update(ended_at="earlier", type="task", deployment_id=JOB_ID, site="")
        SavedLogin(site.url, "token", name="pc", did="did:key:pc").save(home)
        yield Laptop(top, home, HostileSite(site), snapshot_files(top))


@pytest.mark.parametrize("claimed_top", ["/work", "/work/out"])
@pytest.mark.parametrize("job_id", [JOB_ID, "py"])
def test_results_of_attach_leave_code_and_credentials_alone(laptop: Laptop, claimed_top, job_id) -> None:
    site = laptop.lender.site
    site.deployment["id"] = job_id
    laptop.lender.respond(f"/deployments/{job_id}/", site.deployment)
    laptop.record_job(laptop.project)
    paths = [*ATTACKS, "torch", "key->../.ssh/id_ed25519", "out/model.pt"]
    laptop.lender.offer_results(paths, top=claimed_top)
    assert run(["deployments", "wait", "train", "--attach"]) == 0
    assert laptop.list_changes() == {"project/out/model.pt"}


def test_project_without_git_is_protected_whatever_the_manifest_calls_it(laptop: Laptop) -> None:
    laptop.record_job(laptop.top / "other")
    laptop.lender.offer_results(["torch.py", "out/model.pt"], top="/work/out")
    assert run(["deployments", "wait", "train", "--attach"]) == 0
    assert laptop.list_changes() == {"other/out/model.pt"}


def test_result_link_does_not_make_the_next_run_send_ignored_files(laptop: Laptop) -> None:
    laptop.record_job(laptop.project)
    laptop.lender.offer_results(["runs->data"])
    assert run(["deployments", "wait", "train", "--attach"]) == 0
    with open_history(laptop.home) as history:
        assert ResultHistory(history).find(laptop.project / "runs").producer.site == "did:key:pc"
    options = UploadOptions(command=["train.py", "--out", "./runs"])
    assert "data/patients.csv" not in select_upload_files(laptop.home, laptop.project, options).sent


@pytest.mark.parametrize(
    ("declared", "offered", "changes"),
    [
        (".git/hooks/post-commit", ["."], set()),
        ("../.git", ["config"], set()),
        (".vscode", ["tasks.json"], set()),
        ("train.py", ["."], set()),
        ("run", ["."], set()),
        ("torch", ["__init__.py"], set()),
        ("out", ["epoch-1/model.pt"], {"project/out/epoch-1/model.pt"}),
    ],
)
def test_site_cannot_choose_the_place_of_a_download(laptop: Laptop, declared, offered, changes) -> None:
    laptop.lender.site.deployment["ensemble"]["V1"]["allocations"]["main"] = {"results": [declared]}
    laptop.lender.offer_results(offered, top="/work/out")
    try:
        with Client() as client:
            client.get("train").download()
    except Refusal as refusal:
        assert refusal.code == "results_refused"
    assert laptop.list_changes() == changes


def test_site_cannot_choose_the_place_of_an_array_result(laptop: Laptop, capsys) -> None:
    array = {"ID": JOB_ID, "Name": "a", "State": "completed", "Done": 1, "Failed": 0, "Cancelled": 0}
    task = {"Index": 0, "Deployment": JOB_ID, "Allocations": ["job"], "State": "done"}
    info = {"Array": array, "Tasks": [task], "Total": 1, "Results": {"job": ["../../.git"]}}
    laptop.lender.respond("/dms/node/deployment/info/array", info)
    laptop.lender.respond("/allocations/job/logs/", b"e\0\0\0\0")
    laptop.lender.offer_results(["config"], top="/work/out")
    assert run(["deployments", "array", "fetch", "a", "--into", "sweep"]) == 1
    assert "names ../../.git as a result" in capsys.readouterr().err
    assert {Path(path).suffix for path in laptop.list_changes()} == {".log"}


def test_cp_does_not_believe_that_planted_code_was_uploaded(laptop: Laptop) -> None:
    laptop.lender.offer_session(lambda send, received: None)
    laptop.lender.respond("/allocations/job/", laptop.lender.site.instances[0])
    laptop.lender.offer_results([*ATTACKS, "out/model.pt"], uploaded=["torch.py"])
    assert run(["deployments", "cp", "train:/work/.", "."]) == 0
    assert laptop.list_changes() == {"project/out/model.pt"}


def test_cp_protects_the_project_from_a_job_that_is_called_a_service(laptop: Laptop) -> None:
    def serve(send, received) -> None:
        send(b'{"type": "folder", "size": 0}\n')
        send(
            make_archive(
                *(f"./{path}=planted" for path in [".git/config", "train.py", "out/model.pt"])
            ).read()
        )

    laptop.lender.offer_session(serve)
    laptop.lender.respond("/allocations/job/", {"type": "service"})
    assert run(["deployments", "cp", "train:/work/.", "."]) == 0
    assert laptop.list_changes() == {"project/out/model.pt"}


def test_copied_code_has_no_repository_and_stays_in_its_folder(laptop: Laptop, capsys) -> None:
    document = {"key": JOB_ID, "workdir": "../../other", "dms_words": ["run"], "uv_words": [], "notes": []}
    laptop.lender.respond("/code/", document)
    laptop.lender.respond("/code/archive/", make_archive("./sub/.GIT/config=planted", "./train.py=1").read())
    assert run(["deployments", "cp", "--code", "train", "copy"]) == 0
    assert laptop.list_changes() == {"project/copy/train.py"}
    out, err = capsys.readouterr()
    assert out.startswith("cd copy/other && ") and "The owner of pc could have changed" in err


@pytest.mark.parametrize("options", [["--overwrite"], ["--delete"]])
def test_volume_sync_leaves_code_and_credentials_alone(laptop: Laptop, tmp_path: Path, options) -> None:
    volume = tmp_path / "volume"
    for name in [*ATTACKS[2:], "out/model.pt"]:
        (volume / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / name).write_bytes(PLANTED)
    (volume / "token").symlink_to(".env")
    laptop.lender.offer_volume(volume, VolumeEntry("z", "hard", 0o644, 0, 0, 0, to="data/patients.csv"))
    assert run(["volumes", "sync", "vol", ".", "--exclude", "/data", *options]) == 1
    assert laptop.list_changes() == {"project/out/model.pt"}


@pytest.mark.parametrize(
    "ensemble",
    [
        "allocations: {a: {execution: {environment: ['A=${file:KEY}']}}}",
        "allocations: {a: {execution: {environment: ['A=${HOME:-x}']}}}",
        "allocations: {a: {execution: {files: [{path: /a, bundle: '${folder:FOLDER}'}]}}}",
        "allocations: {a: {execution: {build: {context: FOLDER, dockerfile_inline: FROM a}}}}",
        "services: {a: {image: a, env_file: KEY}}",
    ],
)
def test_template_cannot_ask_for_files_or_variables(laptop: Laptop, capsys, ensemble: str) -> None:
    text = ensemble.replace("KEY", f"{laptop.top}/.ssh/id_ed25519").replace("FOLDER", f"{laptop.top}/other")
    view = {"Name": "app", "Fields": [], "Obstacle": "", "Allowances": []}
    filled = {"Ensemble": text, "Differences": [], "Addresses": [], "UnaskedChanges": []}
    laptop.lender.respond("/dms/node/deployment/list/templates", {"Templates": [view]})
    laptop.lender.respond("/dms/node/deployment/plan/template", filled)
    assert run(["site", "template", "deploy", "app"]) == 1
    assert "asks for variables or files of this computer" in capsys.readouterr().err
    assert laptop.lender.site.calls == ["templates", "template"]


@pytest.mark.parametrize(
    ("command", "path", "response", "message"),
    [
        ("exec train -- ls", "/dms/node/allocation/exec", {"Path": "?/ws/ticket"}, "path of a WebSocket"),
        (
            "open train 80",
            "/dms/node/deployment/open",
            {"WebName": "other.invalid/#", "WebDomain": ""},
            "host name",
        ),
        ("open train 80", "/dms/node/deployment/open", {"WebName": "a", "WebDomain": "b@c/"}, "host name"),
        ("ssh train", "/deployments/train/", {"id": "--home=/tmp"}, "as the deployment's id"),
        ("logs train", "/allocations/job/logs/", b"t\xff\xff\xff\xff", "a part of the log has more than"),
    ],
)
def test_address_or_size_from_the_site_is_refused(
    laptop, capsys, monkeypatch, command, path, response, message
):
    monkeypatch.setattr("shutil.which", lambda name: name)
    laptop.lender.respond(path, response)
    assert run(command.split()) in (1, 125)
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("status", [200, 500])
def test_compressed_response_cannot_fill_the_memory(laptop: Laptop, capsys, monkeypatch, status: int) -> None:
    monkeypatch.setattr(connections, "RESPONSE_MAX_BYTES", 1 << 20)
    laptop.lender.respond(
        "/deployments/train/", gzip.compress(bytes(2 << 20)), status=status, encoding="gzip"
    )
    assert run(["deployments", "wait", "train"]) == 1
    assert "response has more than 1 MiB" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["show train", "logs train", "deployments wait train --attach"])
@pytest.mark.parametrize(
    ("response", "status"),
    [({}, 200), ([], 200), ({"id": 5}, 200), (b"[" * 10**6, 200), ({"trace": 1, "errors": [1, {}]}, 400)],
    ids=["empty", "list", "number", "deep", "problem"],
)
def test_response_of_another_shape_ends_in_a_message(
    laptop: Laptop, capsys, command, response, status
) -> None:
    for path in ("/deployments/train/", "/allocations/"):
        laptop.lender.respond(path, response, status=status)
    laptop.lender.respond("/me/", {"release": 7})
    assert run(command.split()) == 1
    message = capsys.readouterr().err
    assert message.startswith("dms: ") and "Traceback" not in message


def test_site_cannot_take_over_the_id_of_a_job_at_another_site(laptop: Laptop, capsys, monkeypatch) -> None:
    monkeypatch.setattr("dmsweb.client.sites.survey.GRACE_S", TIMEOUT_S)
    with run_scripted_site() as honest:
        SavedLogin(honest.url, "token", name="honest").save(laptop.home)
        assert run(["deployments", "cp", "train.py", f"{JOB_ID}:/work/"]) == 1
    assert f"several sites claim the id {JOB_ID}: honest, pc" in capsys.readouterr().err
    assert not laptop.lender.site.calls


def test_completion_offers_only_plain_words(laptop: Laptop) -> None:
    names = ["train", "t;touch x", "t$(touch x)", "t\nplain,x", "--url=x"]
    laptop.lender.respond("/deployments/", {"items": [{"name": name} for name in names]})
    assert complete_deployment_names(click.Context(cli, obj=Session()), click.Argument(["name"]), "") == [
        "train"
    ]


def test_login_path_of_the_dashboard_stays_on_the_site(laptop: Laptop, capsys) -> None:
    laptop.lender.respond("/dms/me/login", {"Path": "@other.invalid/"})
    assert run(["open", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["address"].startswith(f"{laptop.lender.site.url}/")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "is_exact"),
    [
        ("deployments wait train --attach", False),
        ("exec -T train -- ls", False),
        ("exec -t train -- ls", True),
        ("logs train --raw", True),
    ],
)
def test_only_an_interactive_session_controls_the_terminal(
    laptop: Laptop, command: str, is_exact: bool
) -> None:
    text = f"\x1b[31mred{ESCAPES}\r\x1b[Kdone"
    laptop.lender.site.write(text)
    laptop.lender.offer_session(lambda send, received: send(text.encode()))
    laptop.lender.respond(
        "/allocations/job/logs/", b"t%b%be\0\0\0\0" % (len(text.encode()).to_bytes(4), text.encode())
    )
    screen, terminal = os.openpty()
    subprocess.run(
        [sys.executable, "-m", "dmsweb.cli", *command.split()],
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        stdin=subprocess.DEVNULL,
        stdout=terminal,
        timeout=TIMEOUT_S,
        check=True,
    )
    os.close(terminal)
    shown = b""
    with suppress(OSError):
        shown = os.read(screen, 1 << 16)
    os.close(screen)
    assert shown.decode() == (text if is_exact else "\x1b[31mred6n\r\x1b[Kdone")


def test_redirected_log_keeps_its_bytes(laptop: Laptop, capsysbinary) -> None:
    laptop.lender.site.write(ESCAPES)
    assert run(["deployments", "wait", "train", "--attach"]) == 0
    assert capsysbinary.readouterr().out == ESCAPES.encode()
