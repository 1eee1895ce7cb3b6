"""Which variables lead a job to its cache, and who answers for the cache's size."""

from collections.abc import Sequence

import pytest

from deployments.rules.limits import DiskUse, add_cache_to_uses
from workers.caches.rules import PROGRAM_CACHES, list_cache_variables

BELOW_XDG = {"UV_CACHE_DIR", "PIP_CACHE_DIR", "HF_HUB_CACHE", "TORCH_HOME"}


def list_omitted(
    environment: Sequence[str] = (), command: Sequence[str] = (), places: Sequence[str] = ()
) -> set[str]:
    given = {entry.partition("=")[0] for entry in list_cache_variables(environment, command, places, "/root")}
    return {cache.variable for cache in PROGRAM_CACHES} - given


@pytest.mark.parametrize(
    ("variable", "omitted"),
    [
        ("HF_TOKEN=secret", set()),
        ("PIP_CACHE_DIR=", {"PIP_CACHE_DIR"}),
        ("HF_HOME=/data", {"HF_HUB_CACHE"}),
        ("XDG_CACHE_HOME=/data", BELOW_XDG),
    ],
)
def test_job_keeps_the_folders_that_its_variables_choose(variable: str, omitted: set[str]) -> None:
    assert list_omitted([variable]) == omitted
    assert list_omitted(command=["sh", "-c", f"export {variable}; python train.py"]) == omitted


@pytest.mark.parametrize(
    ("place", "omitted"),
    [
        ("/work", set()),
        ("/root/project", set()),
        ("/root/scikit_learn_data", {"SCIKIT_LEARN_DATA"}),
        ("/root/.cache", BELOW_XDG),
        ("/root/.cache/huggingface", {"HF_HUB_CACHE"}),
        ("/root/.cache/torch/hub/checkpoints", {"TORCH_HOME"}),
    ],
)
def test_job_keeps_the_usual_folders_at_which_it_has_files(place: str, omitted: set[str]) -> None:
    assert list_omitted(places=[place]) == omitted


def test_reservations_cover_a_cache_first_and_jobs_with_free_disk_the_rest() -> None:
    fixed, free = DiskUse("fixed", 10, 4), DiskUse("free", 2, 5, uses_free_disk=True)

    assert add_cache_to_uses(6, [fixed, free]) == [fixed, free]
    assert [use.excess_bytes for use in add_cache_to_uses(20, [fixed, free])] == [0, 3 + 14]
    (alone,) = add_cache_to_uses(20, [fixed])
    assert (alone.excess_bytes, alone.uses_free_disk) == (14, True)
