"""How many examples property tests try, and how long random searches run. The launcher sets both variables."""

import os

EFFORT_VARIABLE = "DMS_TEST_EFFORT"
SEED_VARIABLE = "DMS_TEST_SEED"


def is_full_run() -> bool:
    """Say whether this is a release run or a soak."""
    return bool(os.environ.get(EFFORT_VARIABLE))


def is_soak() -> bool:
    """Say whether random searches run at their full length."""
    return os.environ.get(EFFORT_VARIABLE) == "soak"


def count_examples(count: int) -> int:
    """Return the number of examples of a property test: `count` in a release run or a soak, else a fifth of it."""
    return count if is_full_run() else max(1, count // 5)


def get_search_length(full: int) -> int:
    """Return the length of a random search: `full` in a soak, else a tenth of it."""
    return full if is_soak() else max(1, full // 10)


def get_search_seed() -> int:
    """Return the seed of this run. It is 0 outside release runs and soaks, so that no change fails by chance."""
    return int(os.environ.get(SEED_VARIABLE) or 0)
