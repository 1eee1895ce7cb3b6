"""The real uv installs a job's packages in its container, from an index in the same network."""

import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.integration.docker_rig import Rig
from tests.integration.python_machine import INDEX_URL, Machine, start_machine
from tests.support.folders import write_files
from tests.support.python_jobs import publish_wheel
from tests.support.services import wait_for
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.executors.docker.rules.container import format_container_name
from workers.executors.order import Mount

SHOW_ALPHA = "import alpha; print(alpha.VERSION)"
UV_BUILD = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'


@pytest.fixture
def machine(rig: Rig, tmp_path: Path) -> Machine:
    return start_machine(rig, tmp_path)


@pytest.mark.ci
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


@pytest.mark.parametrize(
    ("files", "versions"),
    [
        (
            {"pyproject.toml": POETRY, "poetry.lock": '[[package]]\nname = "beta"\nversion = "1.0"'},
            {"beta": "1.0"},
        )
    ],
    ids=["poetry.lock"],
)
def test_each_kind_of_project_gets_its_packages_and_its_modules(machine: Machine, files, versions) -> None:
    for version in ("1.1", "2.0"):
        publish_wheel(machine.index, "beta", version)
    python = {"dependencies": next(iter(files), "")}

    pins, output = machine.run({**files, "src/lab/__init__.py": "print('lab')"}, "import lab", python=python)

    assert (pins.versions, output) == (versions, "lab")


def test_package_from_git_keeps_its_commit(machine: Machine) -> None:
    files = {"requirements.txt": "-e git+file:///repository#egg=tools\n-r more.txt", "more.txt": "beta"}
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


@pytest.mark.engines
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


@pytest.mark.engines
def test_killed_install_is_repeated_in_a_new_container(machine: Machine, docker_client) -> None:
    request = machine.build_request({"requirements.txt": "alpha"}, "python", "-c", SHOW_ALPHA)
    with machine.hold_install(request) as start:
        docker_client.api.kill(format_container_name(request.node_did, request.execution_id))

    assert start.result().pins.versions == {"alpha": "1.0", "beta": "1.0"}
    assert machine.rig.ended(request.execution_id).exit_code == 0


@pytest.mark.parametrize("requirements", ["large\ngamma"])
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


def test_install_does_not_take_the_space_of_the_machines_owner(machine: Machine) -> None:
    is_short = threading.Event()
    request = machine.build_request({"requirements.txt": "alpha"}, "true", is_disk_short=is_short.is_set)
    with machine.hold_install(request) as start:
        is_short.set()
        assert start.exception().cause is Cause.CACHE_FULL

    assert machine.rig.docker.inspect(request.execution_id).state is ExecutionState.GONE
