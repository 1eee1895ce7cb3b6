"""`./dms test`: install the Python packages of the tests, and run pytest."""

import os
import random
import sys

import click

from capabilities.rules.refusal import Refusal
from dmsweb.launch.environment import SetupError, print_setup_progress
from tests.launcher.packages import install_python_packages
from tests.launcher.pytest_run import run_pytest
from tests.support.examples import SEED_VARIABLE, SOAK_VARIABLE


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--database", type=click.Choice(["sqlite", "postgresql"]), default="sqlite")
@click.option("--engine", type=click.Choice(["docker", "docker-28", "podman"]))
@click.option("--soak", is_flag=True)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(database: str, engine: str | None, soak: bool, arguments: tuple[str, ...]) -> None:
    """Run the quick suite, or the tests that the arguments choose. CONTRIBUTING.md explains the options."""
    if soak:
        os.environ[SOAK_VARIABLE] = "1"
        seed = os.environ.setdefault(SEED_VARIABLE, str(random.randrange(1_000_000)))
        print_setup_progress(f"{SEED_VARIABLE}={seed} repeats this run")
    try:
        install_python_packages()
        sys.exit(run_pytest(arguments, database=database, engine=engine))
    except SetupError as error:
        sys.exit(str(error))
    except Refusal as refusal:
        sys.exit(refusal.detail_with_hint)


if __name__ == "__main__":
    main(prog_name="./dms test")
