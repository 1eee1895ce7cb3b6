"""A job has the packages that the real `uv run` has in the same folder, from the same sources and in its places."""

import io
import json
import posixpath
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from deployments.scripts.dependencies import find_project
from dmsweb.client.scripts.project import LocalTree
from tests.integration.docker_rig import Rig
from tests.integration.python_machine import INDEX_URL, Machine, start_machine
from tests.support.folders import write_files
from tests.support.python_jobs import publish_wheel
from workers.executors.order import Mount

# It builds one module, which tells the settings of its build, and whether that could import gamma.
BACKEND = """
import importlib.util, os, tomllib, zipfile
def build_wheel(folder, config_settings=None, metadata_directory=None, is_editable=False):
    project = tomllib.load(open("pyproject.toml", "rb"))["project"]
    name, version = project["name"].replace("-", "_"), project.get("version", "7")
    info, wheel = f"{name}-{version}.dist-info", f"{name}-{version}-py3-none-any.whl"
    needs = "".join(f"Requires-Dist: {text}\\n" for text in project.get("dependencies", ()))
    build = f"{config_settings or None} {bool(importlib.util.find_spec('gamma'))} {os.environ.get('FLAVOUR')}"
    with zipfile.ZipFile(f"{folder}/{wheel}", "w") as archive:
        archive.writestr(*((f"{name}.pth", os.getcwd()) if is_editable else (f"{name}.py", "")))
        archive.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\\nName: {name}\\nVersion: {version}\\n{needs}")
        archive.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\\nGenerator: {build}\\nRoot-Is-Purelib: true\\n")
        archive.writestr(f"{info}/RECORD", "")
    return wheel
def build_editable(folder, config_settings=None, metadata_directory=None):
    return build_wheel(folder, config_settings, is_editable=True)
"""
BUILT = '[build-system]\nrequires = ["backend"]\nbuild-backend = "backend"\n'
PROBE = """
import glob, importlib.metadata, json, os, pathlib, sys
packages = {
    found.name.replace("_", "-"): [
        found.version, json.loads(found.read_text("direct_url.json") or "{}").get("dir_info"),
        json.loads(found.read_text("direct_url.json") or "{}").get("url"), found.read_text("WHEEL"),
    ]
    for found in reversed(list(importlib.metadata.distributions())) if found.name not in ("pip", "uv")
}
paths = glob.glob("[se]*/**/*.txt", root_dir=sys.prefix, recursive=True)
data = {path: pathlib.Path(sys.prefix, path).read_text() for path in paths}
print(json.dumps({"packages": packages, "data": data}))
"""


def format_project(name: str, *dependencies: str, rest: str = "", version: str = 'version = "1"') -> str:
    listed = f"dependencies = {json.dumps(dependencies)}"
    return f'[project]\nname = "{name}"\n{version}\nrequires-python = ">=3.11"\n{listed}\n{rest}\n'


def format_script(*lines: str) -> str:
    return "".join(f"# {line}\n" for line in ("/// script", *lines, "///")) + PROBE


@dataclass(frozen=True)
class Case:
    """A repository. With `lock`, uv locks it first, and `edits` follow. `versions` proves that the case has a point."""

    files: Mapping[str, str]
    versions: Mapping[str, str]
    script: str = "probe.py"
    lock: str = ""
    edits: Mapping[str, str] = field(default_factory=dict)
    additions: Sequence[str] = ()


# The folder has the name of a package in the index, and a path dependency of its own.
PATH_SOURCES = {
    "app/pyproject.toml": format_project(
        "lab", "tools", rest=f'{BUILT}[tool.uv.sources]\ntools = {{path = "gamma"}}'
    ),
    "app/gamma/pyproject.toml": format_project(
        "tools",
        "common",
        rest=f'{BUILT}[tool.uv.sources]\ncommon = {{path = "../../common", editable = true}}',
    ),
    "common/pyproject.toml": format_project("common", "beta<2", rest=BUILT),
}
WORKSPACE = {
    "pyproject.toml": format_project(
        "top",
        "gamma",
        rest='[tool.uv]\nworkspace.members = ["members/*"]\nconstraint-dependencies = ["beta<2"]\n'
        "sources.alpha = {workspace = true}\nsources.copied = {workspace = true, editable = false}",
    ),
    "members/lab/pyproject.toml": format_project("lab", "alpha", "copied"),
    "members/alpha/pyproject.toml": format_project("alpha", "beta", rest=BUILT),
    "members/copied/pyproject.toml": format_project("copied", rest=BUILT),
}
BUILD_SETTINGS = """[tool.uv]
required-version = ">=0.5"
override-dependencies = ["beta==1.0"]
no-build-isolation-package = ["unisolated"]
config-settings = {speed = "high"}
config-settings-package = {source = {colour = "red"}}
extra-build-dependencies = {source = ["gamma"]}
extra-build-variables = {lab = {FLAVOUR = "mint"}}
"""
IN_WORKSPACE = {"alpha": "1", "beta": "1.0", "copied": "1"}
FROM_PATHS = {"lab": "1", "tools": "1", "common": "1", "beta": "1.0"}
OLD_BETA = {"pyproject.toml": format_project("lab", "beta==1.0")}
SCRIPT_SOURCES = '[tool.uv]\n# sources.tools = {path = "../gamma"}\n# config-settings = {speed = "high"}'
CASES = {
    "paths": Case(PATH_SOURCES, FROM_PATHS, "app/probe.py"),
    "locked paths": Case(PATH_SOURCES, FROM_PATHS, "app/probe.py", lock="--project=app"),
    "workspace": Case(WORKSPACE, IN_WORKSPACE, "members/lab/probe.py"),
    "locked workspace": Case(WORKSPACE, IN_WORKSPACE, "members/lab/probe.py", lock="--project=."),
    "stale lock": Case(
        OLD_BETA,
        {"alpha": "1.0", "beta": "1.0"},
        lock="--project=.",
        edits={"pyproject.toml": format_project("lab", "alpha")},
    ),
    "with wins over the lock": Case(
        OLD_BETA, {"alpha": "1.0", "beta": "2.0"}, lock="--project=.", additions=["beta>1", "alpha"]
    ),
    "with prefers the lock": Case(OLD_BETA, {"alpha": "1.0", "beta": "1.0"}, additions=["alpha"]),
    "build settings": Case(
        {
            "pyproject.toml": format_project(
                "lab", "alpha", "backend", "gamma", "source", "unisolated", rest=BUILT + BUILD_SETTINGS
            )
        },
        dict.fromkeys(["alpha", "backend", "beta", "gamma", "source", "unisolated"], "1.0") | {"lab": "1"},
    ),
    "data files": Case(
        {"pyproject.toml": format_project("lab", "themes", rest=BUILT, version='dynamic = ["version"]')},
        {"lab": "7", "themes": "1.0"},
    ),
    "settings of the repository": Case(
        {
            "uv.toml": f'index = [{{url = "{INDEX_URL}/special"}}]',
            "app/pyproject.toml": format_project("lab", "beta"),
        },
        {"beta": "0.5"},
        "app/probe.py",
    ),
    "locked script": Case(
        {
            "bin/probe.py": format_script('dependencies = ["tools", "beta==1.0"]', SCRIPT_SOURCES),
            "gamma/pyproject.toml": format_project("tools", rest=BUILT),
        },
        {"alpha": "1.0", "beta": "1.0", "tools": "1"},
        "bin/probe.py",
        lock="--script=bin/probe.py",
        edits={"bin/probe.py": format_script('dependencies = ["tools", "beta"]', SCRIPT_SOURCES)},
        additions=["alpha"],
    ),
}
IN_RELEASE = ("workspace", "locked script")


def publish_source_archive(index: Path, name: str) -> None:
    (index / name).mkdir()
    pyproject = format_project(name, rest=BUILT, version='version = "1.0"').encode()
    entry = tarfile.TarInfo(f"{name}-1.0/pyproject.toml")
    entry.size = len(pyproject)
    with tarfile.open(index / name / f"{name}-1.0.tar.gz", "w:gz") as archive:
        archive.addfile(entry, io.BytesIO(pyproject))


@pytest.fixture
def machine(rig: Rig, tmp_path: Path) -> Machine:
    machine = start_machine(rig, tmp_path)
    publish_wheel(machine.index, "beta", "2.0")
    publish_wheel(machine.index / "special", "beta", "0.5")
    publish_wheel(machine.index, "backend", "1.0", files={"backend.py": BACKEND})
    data = {f"themes-1.0.data/data/{path}": path for path in ("share/jupyter/dark.txt", "etc/jupyter/on.txt")}
    publish_wheel(machine.index, "themes", "1.0", files=data)
    for name in ("source", "unisolated"):
        publish_source_archive(machine.index, name)
    return machine


def run_in_folder(machine: Machine, folder: Path, script: str, **options):
    """Run a shell script in a job that has the folder itself, and return its pins and its output."""
    request = machine.build_request({}, "sh", "-ec", script, **options)
    return machine.finish(replace(request, mounts=(Mount(folder, "/work"),)))


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def read_versions(output: str) -> dict[str, str]:
    return {name: facts[0] for name, facts in json.loads(output.splitlines()[-1])["packages"].items()}


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(case, id=name, marks=() if name in IN_RELEASE else pytest.mark.soak)
        for name, case in CASES.items()
    ],
)
def test_job_has_the_environment_of_uv_run_and_leaves_the_project_alone(machine: Machine, case: Case) -> None:
    top = write_files(machine.folder / "repository", {".git/HEAD": "", case.script: PROBE, **case.files})
    if case.lock:
        run_in_folder(machine, top, f"uv lock {case.lock}")
    files = read_files(write_files(top, case.edits))
    project = find_project(LocalTree(), (top / case.script).parent, top / case.script)
    assert project.find_enclosing_folder() == top
    python = {
        "project": posixpath.normpath(f"/work/{project.folder.relative_to(top)}"),
        "dependencies": project.dependencies.file,
        "with": list(case.additions),
    } | ({"package": project.workspace_member} if project.workspace_member else {})
    enter = f"cd ./{posixpath.dirname(case.script)}"

    pins, output = run_in_folder(machine, top, f"{enter}; python probe.py", python=python)
    from_cache = run_in_folder(machine, top, f"{enter}; python probe.py", python=python)

    assert read_files(top) == files
    assert (pins, output) == from_cache
    assert ("is out of date" in output) == ("alpha" in case.edits.get("pyproject.toml", ""))
    options = "".join(f" --with '{text}'" for text in case.additions)
    _, judged = run_in_folder(machine, top, f"{enter}; unset VIRTUAL_ENV; uv run -qn{options} probe.py")
    assert json.loads(output.splitlines()[-1]) == json.loads(judged)
    assert read_versions(output) == case.versions
