import pytest

from deployments.rules.progress import ProgressKind, parse_progress_kind


@pytest.mark.parametrize("kind", ProgressKind)
def test_stored_kind_is_read_back(kind):
    assert parse_progress_kind(kind.value) is kind


@pytest.mark.parametrize("kind", [None, "of a later release"])
def test_missing_or_unknown_kind_counts_as_ordinary_work(kind):
    assert parse_progress_kind(kind) is ProgressKind.WORKING
