"""The command line of `.ci/release`."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from threading import Event

import click

from capabilities.rules.product import ROOT
from capabilities.rules.refusal import Refusal
from dmsweb.launch.environment import print_setup_progress
from tests.launcher.engine import docker_engine
from tests.launcher.packages import install_python_packages, install_system_packages
from tests.launcher.pytest_run import count_test_processes
from tests.launcher.release.jobs import Capacity, Module, select_modules
from tests.launcher.release.queue import run_queue
from tests.launcher.release.results import ResultStore, describe_revision
from tests.launcher.release.summary import format_summary
from tests.launcher.times import save_times
from tests.support.examples import EFFORT_VARIABLE, SEED_VARIABLE

# With more, the sites of a test-bed answer so late that they take each other for lost.
SITES_PER_PROCESSOR = 3.5


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("names", nargs=-1, metavar="[PART | PATH]...")
@click.option("--soak", is_flag=True, help="Run the random searches and repetitions at their full length.")
@click.option("--seed", type=int, help="Seed of the random searches. Default: a new one for each run.")
@click.option("--restart", is_flag=True, help="Start a new run: forget all results and the seed.")
@click.option("--times", is_flag=True, help="Record the modules' times in tests/times.csv.")
@click.option(
    "--results",
    "folder",
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    default=ROOT / "test-results",
    help="Folder of results and logs. Default: test-results.",
)
def main(
    names: tuple[str, ...], soak: bool, seed: int | None, restart: bool, times: bool, folder: Path
) -> None:
    """Run the tests that have not passed yet, also on an earlier commit. Named parts and paths run again."""
    if soak and times:
        raise click.UsageError("--times records a release run, so leave out --soak")
    try:
        modules = select_modules(names, soak=soak)
    except Refusal as refusal:
        raise click.UsageError(refusal.detail_with_hint) from None
    effort = "soak" if soak else "release"
    # A module that has passed with another seed says nothing about the one that was asked for.
    folder /= effort if seed is None else f"{effort}-{seed}"
    store = ResultStore(folder, ROOT)
    if restart:
        shutil.rmtree(store.folder, ignore_errors=True)
    if names:
        store.forget(modules)
    if seed is None:
        seed = store.get_or_create_seed()
    os.environ.update({EFFORT_VARIABLE: effort, SEED_VARIABLE: str(seed)})
    print_setup_progress(f"== {effort} of {describe_revision(ROOT)}, with --seed {seed}")

    _prepare_machine(modules)
    capacity = Capacity(count_test_processes(), int(SITES_PER_PROCESSOR * len(os.sched_getaffinity(0))))
    interrupted = _catch_interruptions()
    with docker_engine():
        run_queue(modules, store, capacity, interrupted)

    if times:
        _record_times(modules, store)
    click.echo(format_summary(modules, store))
    if interrupted.is_set():
        print_setup_progress("Interrupted. Without names, `.ci/release` runs all that has not passed yet.")
        sys.exit(128 + signal.SIGINT)
    sys.exit(0 if all(store.has_passed(module) for module in modules) else 1)


def _prepare_machine(modules: Sequence[Module]) -> None:
    install_system_packages({group for module in modules for group in module.part.packages})
    install_python_packages()
    subprocess.run([sys.executable, "-m", "tests.support.compiling"], cwd=ROOT, check=False)


def _catch_interruptions() -> Event:
    """Return an event that is set by Ctrl-C, by `kill` and by a closed terminal."""
    interrupted = Event()
    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        numbers.append(signal.SIGHUP)
    for number in numbers:
        signal.signal(number, lambda *_: interrupted.set())
    return interrupted


def _record_times(modules: Sequence[Module], store: ResultStore) -> None:
    results = {(module.part.name, module.path): store.load(module) for module in modules}
    save_times({key: result.seconds for key, result in results.items() if result and not result.failed})


if __name__ == "__main__":
    main(prog_name=".ci/release")
