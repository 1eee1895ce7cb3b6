"""The real uv installs a job's packages in its container, from an index in the same network."""

import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from uv import find_uv_bin

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules.start_faults import StartFault, is_waited_out
from node.workers.stopping import Interrupted
from tests.integration.docker_rig import Rig
from tests.integration.python_machine import INDEX_URL, Machine, start_machine
from tests.support.folders import write_files
from tests.support.python_jobs import publish_wheel, write_wheel
from tests.support.require import require
from tests.support.services import wait_for
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.executors.docker.python import jobs
from workers.executors.docker.rules.container import format_container_name
from workers.executors.order import Mount

pytestmark = pytest.mark.ci

SHOW_ALPHA = "import alpha; print(alpha.VERSION)"
UV_BUILD = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'


@pytest.fixture
def machine(rig: Rig, tmp_path: Path) -> Machine:
    return start_machine(rig, tmp_path)


def test_job_keeps_its_versions_while_a_new_job_gets_the_newest(machine: Machine) -> None:
    files = {"requirements.txt": "alpha"}
    pins, output = machine.run(files, SHOW_ALPHA)
    assert (output, pins.versions) == ("1.0", {"alpha": "1.0", "beta": "1.0"})

    downloads = machine.count_downloads()
    assert machine.run(files, SHOW_ALPHA) == (pins, "1.0")
    assert machine.count_downloads() == downloads

    publish_wheel(machine.index, "alpha", "2.0")
    assert machine.run(files, SHOW_ALPHA)[1] == "2.0"
    shutil.rmtree(machine.cache)
    assert machine.run(files, SHOW_ALPHA, pins=pins) == (pins, "1.0")
    assert machine.run({"requirements.txt": "alpha>=2"}, SHOW_ALPHA, pins=pins)[1] == "2.0"

    machine.stop_index()
    assert machine.run(files, SHOW_ALPHA, pins=pins) == (pins, "1.0")
    shutil.rmtree(machine.cache)
    error = machine.fail(files, pins=pins)
    assert (error.cause, error.transient) == (Cause.INSTALL_FAILED, True)
    assert "Failed to fetch" in error.detail


@pytest.mark.any_engine
def test_reported_pins_cannot_add_a_package(machine: Machine) -> None:
    pins, _ = machine.run({"requirements.txt": "beta"}, "")
    forged = replace(pins, versions={**pins.versions, "gamma": "1.0"})

    assert machine.run({"requirements.txt": "beta"}, "", pins=forged)[0] == pins


@pytest.mark.any_engine
def test_uv_lock_gives_the_locked_versions_and_the_project(machine: Machine) -> None:
    pyproject = f"""
        [project]
        name = "lab"
        version = "3"
        requires-python = ">=3.11"
        dependencies = ["beta"]
        optional-dependencies = {{ plots = ["alpha"] }}
        {UV_BUILD}"""
    project = write_files(machine.folder / "lab", {"pyproject.toml": pyproject, "src/lab/__init__.py": ""})
    address = f"http://{machine.rig.docker.inspect(machine.server).priv_addr}:8000"
    lock = [find_uv_bin(), "lock", "--no-config", "--no-cache", f"--default-index={address}"]
    subprocess.run(lock, cwd=project, check=True, capture_output=True)
    files = {
        "uv.lock": (project / "uv.lock").read_text(),
        "pyproject.toml": f'{pyproject}[tool.uv]\nrequired-version = "==0.1"',
        "src/lab/__init__.py": "",
    }
    publish_wheel(machine.index, "beta", "2.0")
    code = "import lab, importlib.metadata as m; print(lab.__file__, m.version('lab'))"

    pins, output = machine.run(files, code, python={"extras": ["plots"], "with": ["gamma"]})

    assert output == "/work/src/lab/__init__.py 3"
    assert pins.versions == {"alpha": "1.0", "beta": "1.0", "gamma": "1.0"}


POETRY = """
[tool.poetry]
name = "no-such-folder"
[tool.poetry.dependencies]
python = "^3.9"
beta = "^1.0"
[tool.poetry.group.docs]
optional = true
dependencies = { missing = "*" }
[build-system]
requires = ["poetry-core"]
build-backend = "poetry.core.masonry.api"
"""
LOCK_BY_PYTHON = """
package = [
    { name = "beta", version = "0.9", markers = "python_version < '3.10'" },
    { name = "beta", version = "1.0", markers = { main = "python_version >= '3.10'" } },
]
"""
PYLOCK = f"""lock-version = "1.0"
created-by = "pip"
[[packages]]
name = "beta"
version = "1.0"
[[packages.wheels]]
url = "{INDEX_URL}/beta/beta-1.0-py3-none-any.whl"
hashes = {{}}
"""
STANDARD = (
    '[project]\nname = "lab"\nversion = "1"\ndependencies = ["beta"]\n[dependency-groups]\ndev = ["gamma"]\n'
)


@pytest.mark.parametrize(
    ("files", "versions"),
    [
        ({"pyproject.toml": POETRY}, {"beta": "1.1"}),
        (
            {"pyproject.toml": POETRY, "poetry.lock": '[[package]]\nname = "beta"\nversion = "1.0"'},
            {"beta": "1.0"},
        ),
        ({"pyproject.toml": POETRY, "poetry.lock": LOCK_BY_PYTHON}, {"beta": "1.0"}),
        ({"pyproject.toml": STANDARD}, {"beta": "2.0", "gamma": "1.0"}),
        ({"pylock.toml": PYLOCK}, {"beta": "1.0"}),
        ({"train.py": '# /// script\n# dependencies = ["beta<2"]\n# ///\n'}, {"beta": "1.1"}),
        ({"requirements.txt": "\ufeff-r more/base.txt\r\n", "more/base.txt": "beta  # why"}, {"beta": "2.0"}),
        ({}, {}),
    ],
    ids=["poetry", "poetry.lock", "markers", "pyproject", "pylock", "script", "requirements", "nothing"],
)
@pytest.mark.any_engine
def test_each_kind_of_project_gets_its_packages_and_its_modules(machine: Machine, files, versions) -> None:
    for version in ("1.1", "2.0"):
        publish_wheel(machine.index, "beta", version)
    python = {"dependencies": next(iter(files), "")}

    pins, output = machine.run({**files, "src/lab/__init__.py": "print('lab')"}, "import lab", python=python)

    assert (pins.versions, output) == (versions, "lab")


@pytest.mark.parametrize("kind", ["uv", "poetry", "script"])
@pytest.mark.any_engine
def test_package_comes_from_the_index_that_the_project_names_for_it(machine: Machine, kind: str) -> None:
    for name in ("beta", "gamma"):
        publish_wheel(machine.index / "special", name, "0.5+special")
    url = f'name = "special", url = "{INDEX_URL}/special"'
    tables = f'[tool.uv]\nindex = [{{{url}, explicit = true}}]\nsources.beta = {{index = "special"}}'
    listed = f'dependencies = ["beta", "gamma"]\n{tables}'
    files = {
        "uv": {"pyproject.toml": f'[project]\nname = "lab"\nversion = "1"\n{listed}'},
        "poetry": {
            "pyproject.toml": f'[tool.poetry]\nsource = [{{{url}, priority = "explicit"}}]\n'
            'dependencies = {beta = {version = "*", source = "special"}, gamma = "*"}'
        },
        "script": {"a.py": "".join(f"# {line}\n" for line in ["/// script", *listed.splitlines(), "///"])},
    }[kind]

    assert machine.run(files, "")[0].versions == {"beta": "0.5+special", "gamma": "1.0"}


@pytest.mark.any_engine
def test_wheel_in_the_project_is_installed_again_when_it_changes(machine: Machine) -> None:
    for word in ("old", "newer"):
        files = {"requirements.txt": "--no-index\n--find-links wheels\nown"}
        request = machine.build_request(files, "python", "-c", "import own")
        write_wheel(request.mounts[0].source / "wheels", "own", "1", files={"own.py": f"print('{word}')"})
        assert machine.finish(request)[1] == word


@pytest.mark.parametrize(
    "files",
    [
        {"requirements.txt": "-e git+file:///repository#egg=tools\n-r more.txt", "more.txt": "beta"},
        {
            "pyproject.toml": '[project]\nname = "lab"\nversion = "1"\ndependencies = ["tools @ git+file:///repository"]'
        },
    ],
    ids=["requirements", "pyproject"],
)
@pytest.mark.any_engine
def test_package_from_git_keeps_its_commit(machine: Machine, files) -> None:
    repository = machine.folder / "repository"

    def commit_module(word: str) -> None:
        pyproject = f'[project]\nname = "tools"\nversion = "1"\n{UV_BUILD}'
        write_files(repository, {"pyproject.toml": pyproject, "src/tools/__init__.py": f"print('{word}')"})
        git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org"]
        for words in (["init"], ["add", "."], ["commit", "-m", word]):
            subprocess.run([*git, *words], cwd=repository, check=True, capture_output=True)

    def run_job(**changes):
        request = machine.build_request(files, "python", "-c", "import tools", **changes)
        return machine.finish(replace(request, mounts=(*request.mounts, Mount(repository, "/repository"))))

    commit_module("first")
    pins, _ = run_job()
    commit_module("second")
    shutil.rmtree(machine.cache)

    assert run_job(pins=pins) == (pins, "first")
    assert run_job()[1] == "second"


@pytest.mark.any_engine
def test_project_that_is_no_valid_package_runs_with_a_short_warning(machine: Machine) -> None:
    backend = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]'
    files = {
        "pyproject.toml": f'[project]\nname = "lab"\nversion = "1"\n{backend}',
        "backend.py": "def build_editable(*_): raise ValueError('two top-level packages')",
        "lab.py": "print('trained')",
    }

    _, output = machine.run(files, "import lab")

    assert output.startswith("warning: the project's modules can be imported, but it cannot be installed")
    assert "ValueError: two top-level packages" in output and "Traceback" not in output
    assert output.endswith("trained")


@pytest.mark.any_engine
def test_project_that_takes_its_version_from_git_is_resolved_without_it(machine: Machine) -> None:
    backend = """
import os, shutil
def build_wheel(folder, *_):
    return os.path.basename(shutil.copy(f"lab-{os.environ['SETUPTOOLS_SCM_PRETEND_VERSION']}-py3-none-any.whl", folder))
"""
    pyproject = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]'
    request = machine.build_request(
        {"requirements.txt": ".", "pyproject.toml": pyproject, "backend.py": backend}, "true"
    )
    write_wheel(request.mounts[0].source, "lab", "0.0.0", requires=["beta"])

    assert machine.finish(request)[0].versions == {"beta": "1.0"}


EDITABLE_BACKEND = """
import os, shutil
def build_editable(folder, *_):
    open("/work/lab.egg-info/built", "w").close()
    if os.path.exists("compiles"):
        open("extension.so", "w").close()
    return os.path.basename(shutil.copy("lab-1-py3-none-any.whl", folder))
"""


@pytest.mark.parametrize(
    ("files", "installed", "builds"),
    [({}, "lab.pth", "101"), ({"compiles": ""}, "lab.pth", "111"), ({}, "copied.py", "111")],
    ids=["points to its sources", "writes into the project", "copies its sources"],
)
@pytest.mark.any_engine
def test_editable_project_is_built_again_only_if_it_must(machine: Machine, files, installed, builds) -> None:
    backend = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]'
    files = {"backend.py": EDITABLE_BACKEND, "lab.egg-info/PKG-INFO": "", **files}
    script = "command -v lab-tool >/dev/null && ls lab.egg-info | grep -c built; true"
    outputs = []
    for comment in ("", "", "# changed"):
        pyproject = f'[project]\nname = "lab"\nversion = "1"\n{backend}\n{comment}'
        request = machine.build_request({"pyproject.toml": pyproject, **files}, "sh", "-c", script)
        write_wheel(request.mounts[0].source, "lab", "1", files={installed: ""}, command="lab-tool")
        outputs.append(machine.finish(request)[1])

    assert "".join(outputs) == builds


@pytest.mark.any_engine
def test_local_package_is_built_from_todays_files(machine: Machine) -> None:
    pyproject = f'[project]\nname = "tools"\nversion = "1"\n{UV_BUILD}'
    for word in ("old", "new"):
        files = {
            "requirements.txt": "./tools",
            "tools/pyproject.toml": pyproject,
            "tools/src/tools/__init__.py": f"print('{word}')",
        }
        assert machine.run(files, "from tools import __file__ as f; assert 'site-packages' in f")[1] == word


def test_job_that_installs_a_package_changes_no_other_job(machine: Machine) -> None:
    files = {"requirements.txt": "alpha"}
    pins, _ = machine.run(files, "")
    publish_wheel(machine.index, "alpha", "2.0")
    script = (
        f"alpha-tool; pip install -qq -i {INDEX_URL} --trusted-host index -U alpha; python -c '{SHOW_ALPHA}'"
    )

    _, output = machine.finish(machine.build_request(files, "sh", "-ec", script, pins=pins))

    assert output.splitlines() == ["alpha 1.0 /var/tmp/dms/venv", "2.0"]
    assert machine.run(files, SHOW_ALPHA, pins=pins)[1] == "1.0"


@pytest.mark.any_engine
def test_projects_share_no_bytecode_of_their_own(machine: Machine) -> None:
    same_time = "import os; os.utime('lab.py', (1, 1)); import lab"
    for word in ("one", "two"):
        files = {"requirements.txt": "beta", "lab.py": f"import beta; print('{word}')"}
        assert machine.run(files, same_time)[1] == word
    assert list(machine.cache.glob("environments/*/bytecode/**/beta/__init__.*.pyc"))


@pytest.mark.any_engine
def test_new_environment_has_the_bytecode_of_unchanged_packages_only(machine: Machine) -> None:
    machine.run({"requirements.txt": "alpha"}, "import alpha, beta")
    publish_wheel(machine.index, "alpha", "2.0", requires=["beta"])
    code = """
import importlib.util, os
print([name for name in ("alpha", "beta") if os.path.exists(importlib.util.find_spec(name).cached)])
"""

    assert machine.run({"requirements.txt": "alpha"}, code + SHOW_ALPHA)[1].splitlines() == [
        "['beta']",
        "2.0",
    ]


ULTRALYTICS = """
import json, os, pathlib
class Settings:
    file = pathlib.Path(os.environ["YOLO_CONFIG_DIR"], "settings.json")
    def read(self): return json.loads(self.file.read_text()) if self.file.exists() else {}
    def update(self, values): self.file.write_text(json.dumps(self.read() | values))
settings = Settings()
"""
DOWNLOADS = """
import os, pathlib, ultralytics
folders = ["~/.cache/whisper", "~/.keras/models", os.environ["NLTK_DATA"], ultralytics.settings.read()["datasets_dir"]]
for folder in [pathlib.Path(name).expanduser() for name in (*folders, "~/.keras", "~/.cache/huggingface")]:
    print(int((folder / "file").exists()), end="")
    folder.mkdir(exist_ok=True)
    (folder / "file").touch()
print(int("api_key" in ultralytics.settings.read()))
ultralytics.settings.update({"api_key": "made-up"})
"""


@pytest.mark.any_engine
def test_downloads_of_libraries_are_cached_without_their_settings_and_tokens(machine: Machine) -> None:
    publish_wheel(machine.index, "ultralytics", "8.0", files={"ultralytics.py": ULTRALYTICS})

    outputs = [machine.run({"requirements.txt": "ultralytics"}, DOWNLOADS)[1] for _ in range(2)]

    assert outputs == ["0000000", "1111000"]


def test_user_without_an_account_gets_an_environment(machine: Machine) -> None:
    options = {"user": "1234", "environment": ["DMS_LOCAL_PATH=/home/ada/lab"]}
    assert machine.run({"requirements.txt": "alpha"}, SHOW_ALPHA, **options)[1] == "1.0"


def test_only_a_job_that_may_have_stray_files_costs_a_search_of_its_image(machine: Machine) -> None:
    def search(code: str) -> tuple[tuple[str, ...], bool]:
        request = machine.build_request({"requirements.txt": ""}, "python", "-c", code)
        machine.finish(request)
        engine = machine.rig.docker._engine
        with patch.object(engine, "fetch", wraps=engine.fetch) as fetch:
            places = machine.rig.docker.find_stray_paths(request.execution_id, []).places
        return places, any(call.args[0].endswith("/changes") for call in fetch.call_args_list)

    assert search("for path in ('a', '/tmp/a', '/root/.a'): open(path, 'w')") == ((), False)
    assert search("open('/root/a', 'w')") == (("/root/a",), True)


def test_local_path_of_the_project_is_a_link_where_it_is_free(machine: Machine) -> None:
    paths = ["/home/ada/my lab", "/root", "/work/lab", "/.dms/cache/lab"]
    code = f"import os; print(*filter(os.path.islink, {paths}), os.listdir({paths[0]!r}))"
    environment = [f"DMS_LOCAL_PATH={':'.join(paths).replace(' ', '%20')}"]

    output = machine.run({"requirements.txt": ""}, code, environment=environment)[1]

    assert output.splitlines()[-1] == "/home/ada/my lab ['requirements.txt']"


@pytest.mark.any_engine
def test_index_with_a_password_works_and_the_cache_does_not_keep_it(machine: Machine) -> None:
    (machine.index / "password").touch()
    files = {"requirements.txt": "--extra-index-url http://ann:${TOKEN}@index:8000/\nbeta"}
    request = machine.build_request(files, "true", environment=["TOKEN=open-sesame"])
    variables = tuple(entry for entry in request.workload.environment if "DEFAULT_INDEX" not in entry)
    files_only = replace(request.workload, environment=(*variables, "UV_DEFAULT_INDEX=file:///tmp"))

    assert machine.finish(replace(request, workload=files_only))[0].versions == {"beta": "1.0"}
    assert not [
        path for path in machine.cache.rglob("*") if path.is_file() and b"sesame" in path.read_bytes()
    ]


@pytest.mark.any_engine
def test_opencv_needs_no_graphics_library(machine: Machine) -> None:
    with_windows = {"cv2/__init__.py": "raise ImportError('libGL.so.1: cannot open shared object file')"}
    publish_wheel(machine.index, "opencv-python", "4.1", files=with_windows)
    for version in ("4.1", "4.2"):
        publish_wheel(
            machine.index, "opencv-python-headless", version, files={"cv2/__init__.py": f"print({version})"}
        )
    code = "import cv2, importlib.metadata as m; print(m.version('opencv-python'))"

    assert machine.run({"requirements.txt": "opencv-python"}, code)[1].split() == ["4.1", "4.1"]


def test_failures_before_the_command_have_the_cause(machine: Machine) -> None:
    error = machine.fail({"requirements.txt": "alpha==7"})
    assert (error.cause, error.transient) == (Cause.INSTALL_FAILED, False)
    assert "there is no version of alpha==7" in error.detail

    assert (
        "/work/requirements.txt does not exist"
        in machine.fail({}, python={"dependencies": "requirements.txt"}).detail
    )
    with pytest.raises(ExecutorError, match="torchrun is no executable file"):
        machine.rig.docker.start(machine.build_request({}, "torchrun"))


@pytest.mark.any_engine
def test_jobs_that_start_together_install_once(machine: Machine) -> None:
    first, second = (machine.build_request({"requirements.txt": "beta"}, "true") for _ in range(2))
    with ThreadPoolExecutor() as pool, machine.hold_install(first) as first_start:
        downloads = machine.count_downloads()
        second_start = pool.submit(machine.rig.docker.start, second)
        wait_for(
            lambda: any("another job" in note for note in machine.rig.notes), what="the second job's wait"
        )

    assert first_start.result().pins == second_start.result().pins
    assert machine.count_downloads() <= downloads + 1
    assert "installing packages" in [note.partition(":")[0] for note in machine.rig.notes]


def test_killed_install_is_repeated_in_a_new_container(machine: Machine, docker_client) -> None:
    request = machine.build_request({"requirements.txt": "alpha"}, "python", "-c", SHOW_ALPHA)
    with machine.hold_install(request) as start:
        docker_client.api.kill(format_container_name(request.node_did, request.execution_id))

    assert start.result().pins.versions == {"alpha": "1.0", "beta": "1.0"}
    assert machine.rig.ended(request.execution_id).exit_code == 0


def test_another_worker_takes_over_an_install(machine: Machine) -> None:
    is_stopping = threading.Event()

    def raise_if_stopping() -> bool:
        if is_stopping.is_set():
            raise Interrupted
        return False

    request = machine.build_request({"requirements.txt": "alpha"}, "python", "-c", SHOW_ALPHA)
    with machine.hold_install(replace(request, cancelled=raise_if_stopping)) as start:
        is_stopping.set()
        with pytest.raises(Interrupted):
            start.result()
    machine.rig.ended(request.execution_id)

    pins, output = machine.finish(request)
    assert (pins.versions["alpha"], output) == ("1.0", "1.0")


def test_cancelled_install_leaves_no_container_and_no_complete_environment(machine: Machine) -> None:
    cancelled = threading.Event()
    request = machine.build_request({"requirements.txt": "alpha"}, "true", cancelled=cancelled.is_set)
    with machine.hold_install(request) as start:
        cancelled.set()
        assert start.exception().cause is Cause.STOPPED

    assert machine.rig.docker.inspect(request.execution_id).state is ExecutionState.GONE
    assert machine.run({"requirements.txt": "alpha"}, SHOW_ALPHA)[1] == "1.0"


@pytest.mark.any_engine
@pytest.mark.parametrize("requirements", ["large", "large\ngamma"])
def test_install_after_a_power_cut_does_not_trust_the_unpacked_files(machine: Machine, requirements) -> None:
    publish_wheel(
        machine.index, "large", "1.0", files={"large/table.py": "#" * 2000}
    )  # uv shares files of 1 KiB
    machine.run({"requirements.txt": "large"}, "")
    (marker,) = machine.cache.glob("environments/*/versions.json")
    marker.unlink()
    marker.parent.with_suffix(".begun").write_text("an earlier boot\nlarge")
    (module,) = marker.parent.glob("lib/*/site-packages/large/table.py")
    module.write_text("")

    script = "import os, large.table; print(os.path.getsize(large.table.__file__))"
    assert machine.run({"requirements.txt": requirements}, script)[1] == "2000"


@pytest.mark.any_engine
def test_install_that_stands_still_is_given_up_for_now(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    with machine.hold_install(machine.build_request({"requirements.txt": "alpha"}, "true")) as start:
        monkeypatch.setattr(jobs, "NUMBERS", replace(NUMBERS, python_install_idle_s=2.5))
        error = start.exception()

    assert (error.detail, error.transient) == ("the installation stands still", True)


@pytest.mark.any_engine
def test_install_does_not_take_the_space_of_the_machines_owner(machine: Machine) -> None:
    is_short = threading.Event()
    request = machine.build_request({"requirements.txt": "alpha"}, "true", is_disk_short=is_short.is_set)
    with machine.hold_install(request) as start:
        is_short.set()
        assert start.exception().cause is Cause.CACHE_FULL

    assert machine.rig.docker.inspect(request.execution_id).state is ExecutionState.GONE


@pytest.mark.any_engine
def test_full_disk_is_a_passing_fault(machine: Machine) -> None:
    require("root")
    write_wheel(machine.index / "large", "large", "1", files={"large.py": "#" * (4 << 20)})
    machine.cache.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3m", "small", machine.cache], check=True)
    try:
        error = machine.fail({"requirements.txt": "large"})
        assert is_waited_out(StartFault(error.cause, error.transient), has_run=False)
        assert "no space left on device" in error.detail

        subprocess.run(["mount", "-o", "remount,size=64m", machine.cache], check=True)
        assert machine.run({"requirements.txt": "large"}, "import large")[0].versions == {"large": "1"}
    finally:
        subprocess.run(["umount", "--lazy", machine.cache], check=True)
