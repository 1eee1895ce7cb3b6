"""How many examples property tests try, and how long random searches run. `./dms test --soak` sets both variables."""

import os

SOAK_VARIABLE = "DMS_TEST_SOAK"
SEED_VARIABLE = "DMS_TEST_SEED"


def is_soak() -> bool:
    """Say whether random searches run at their full length."""
    return SOAK_VARIABLE in os.environ


def count_examples(count: int) -> int:
    """Return the number of examples of a property test: `count` in a soak, else a fifth of it."""
    return count if is_soak() else max(1, count // 5)


def get_search_length(full: int) -> int:
    """Return the length of a random search: `full` in a soak, else a tenth of it."""
    return full if is_soak() else max(1, full // 10)


def get_search_seed() -> int:
    """Return the seed of this run. It is 0 outside a soak, so that no change fails by chance."""
    return int(os.environ.get(SEED_VARIABLE) or 0)
