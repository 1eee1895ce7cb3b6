"""The queue of `.ci/release`, with real pytest processes in a small checkout."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import psutil
import pytest

from capabilities.rules.refusal import Refusal
from tests.launcher.parts import Part
from tests.launcher.release.jobs import Capacity, Module, find_next_job, plan_jobs, select_modules
from tests.launcher.release.queue import run_queue
from tests.launcher.release.results import Result, ResultStore, describe_revision
from tests.launcher.release.summary import format_summary
from tests.support.services import wait_for

PART = Part("engine", "", [])
CAPACITY = Capacity(jobs=3, sites=7)
LAUNCHER = """
import signal, sys, pytest
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.exit(pytest.main([word for word in sys.argv[1:] if word not in ("--database=sqlite", "--beyond-ci", "-n0")]))
"""
ENDLESS_TEST = """
import pathlib, signal, subprocess, pytest

@pytest.fixture
def site():
    yield subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path("../torn-down").touch()

def test_it(site):
    pathlib.Path("../pid").write_text(str(site.pid))
    signal.pause()
"""


class Checkout:
    def __init__(self, folder):
        self.root = folder / "checkout"
        self.modules = []
        (self.root / "tests").mkdir(parents=True)
        subprocess.run(["git", "init", "-q"], cwd=self.root, check=True)
        (self.root / ".gitignore").write_text("__pycache__\n.pytest_cache\n")
        (self.root / "tests/__init__.py").touch()
        (self.root / "tests/launcher.py").write_text(LAUNCHER)
        self.commit()

    def commit(self):
        subprocess.run(["git", "add", "."], cwd=self.root, check=True)
        author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        subprocess.run(["git", *author, "commit", "-qm", "Change"], cwd=self.root, check=True)
        return describe_revision(self.root)

    def add(self, name, source="def test_it(): pass", seconds=1):
        note_the_run = f"print({name!r}, file=open('../ran', 'a'), flush=True)\n"
        (self.root / f"tests/test_{name}.py").write_text(note_the_run + source)
        self.modules.append(Module(PART, f"test_{name}.py", seconds))

    def open_store(self):
        return ResultStore(self.root.parent / "results", self.root)

    def run(self, interrupted=None):
        """Run the queue, one job at a time, and return the names of the modules that ran."""
        (ran := self.root.parent / "ran").write_text("")
        run_queue(self.modules, self.open_store(), Capacity(1, 1), interrupted or Event())
        return ran.read_text().split()


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Checkout(tmp_path)


def test_long_jobs_come_first_and_short_modules_share_one():
    jobs = plan_jobs(
        [Module(PART, "a", 10), Module(PART, "b", 900), Module(PART, "c", 20), Module(PART, "d", 5, 3)]
    )
    assert [[module.path for module in job.modules] for job in jobs] == [["b"], ["c", "a"], ["d"]]


@pytest.mark.parametrize(
    "blocked",
    [
        Module(PART, "too many sites", 800, sites=9),
        Module(PART, "the same group", 800, groups=frozenset({"own-engine"})),
        Module(Part("load", "", [], exclusive=True), "exclusive", 800),
    ],
    ids=lambda module: module.path,
)
def test_a_job_that_does_not_fit_waits_for_the_running_one(blocked):
    first, second, third = plan_jobs(
        [Module(PART, "a", 900, 1, frozenset({"own-engine"})), blocked, Module(PART, "c", 1)]
    )
    assert find_next_job([second, third], [first], CAPACITY) is third
    assert find_next_job([second, third], [], CAPACITY) is second
    assert find_next_job([first], [second], CAPACITY) is None


@pytest.mark.slow
def test_modules_are_chosen_by_part_or_by_path():
    modules = select_modules(["load", "tests/integration/test_docker_run.py"])
    assert sorted(module.part.name for module in modules) == ["docker-28", "executors", "load", "podman"]
    with pytest.raises(Refusal, match="no part or path nosuch"):
        select_modules(["nosuch"])


@pytest.mark.slow
def test_only_failures_run_again_and_with_the_same_seed(checkout):
    checkout.add("broken", "import nosuch")
    checkout.add("good")
    checkout.add("good_not", "def test_it(): assert False")
    checkout.add("killed", "import os; os._exit(0)", seconds=900)
    seed = checkout.open_store().get_or_create_seed()
    assert checkout.run() == ["killed", "broken", "good", "good_not"]
    assert checkout.run() == ["killed", "broken", "good_not"]
    assert checkout.open_store().get_or_create_seed() == seed
    _, _, total, *_, failures = format_summary(checkout.modules, checkout.open_store()).splitlines()
    assert total.split()[:4] == ["total", "1", "3", "0"] and total.endswith("FAILED")
    assert failures.endswith(": tests/test_broken.py tests/test_good_not.py tests/test_killed.py")


@pytest.mark.slow
def test_run_continues_after_a_fix_and_names_both_commits(checkout):
    checkout.add("good")
    checkout.add("needs_fix", "import fix")
    first = checkout.commit()
    assert checkout.run() == ["good", "needs_fix"]
    (checkout.root / "fix.py").touch()
    second = checkout.commit()
    assert checkout.run() == ["needs_fix"]
    *_, older, newer = format_summary(checkout.modules, checkout.open_store()).splitlines()
    assert [older.strip(), newer.strip()] == [f"1 of 2 modules: {first}", f"1 of 2 modules: {second}"]


def test_forgotten_module_has_to_run_again(checkout):
    checkout.add("named")
    checkout.add("other")
    store = checkout.open_store()
    for module in checkout.modules:
        store.save(module, Result(passed=1))
    store.forget(checkout.modules[:1])
    assert [store.has_passed(module) for module in checkout.modules] == [False, True]


@pytest.mark.slow
def test_result_says_that_the_checkout_changed_meanwhile(checkout):
    checkout.add("editing", "def test_it(): open('code.py', 'w').close()")
    commit = checkout.commit()
    checkout.run()
    assert (
        checkout.open_store().load(checkout.modules[0]).revision == f"{commit}, changed while the tests ran"
    )


@pytest.mark.slow
def test_an_interruption_keeps_results_and_leaves_no_process(checkout, tmp_path):
    checkout.add("done", seconds=900)
    checkout.add("endless", ENDLESS_TEST)
    (tmp_path / "pid").touch()
    interrupted = Event()
    with ThreadPoolExecutor() as pool:
        run = pool.submit(checkout.run, interrupted)
        try:
            detached = psutil.Process(int(wait_for((tmp_path / "pid").read_text)))
        finally:
            interrupted.set()
    assert run.result() == ["done", "endless"]
    assert (tmp_path / "torn-down").exists()
    assert not detached.is_running() or detached.status() == psutil.STATUS_ZOMBIE
    assert "1 of 2 modules have not run" in format_summary(checkout.modules, checkout.open_store())


def test_an_idle_machine_takes_a_job_beyond_its_usual_capacity():
    *running, waiting = plan_jobs([Module(PART, name, 900, sites=2) for name in "abcd"])
    assert find_next_job([waiting], running, CAPACITY) is None
    assert find_next_job([waiting], running, CAPACITY.extend_for_idle_machine()) is waiting
