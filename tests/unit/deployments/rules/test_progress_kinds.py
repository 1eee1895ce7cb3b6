import pytest

from deployments.rules.progress import (
    ProgressKind,
    build_blocked_progress,
    build_image_progress,
    resolve_progress_kind,
)


@pytest.mark.parametrize("progress", [build_image_progress("line 3"), build_blocked_progress("no route")])
def test_text_tells_the_kind_only_if_none_is_stored(progress):
    assert resolve_progress_kind(None, progress.text) is progress.kind
    assert resolve_progress_kind("working", progress.text) is ProgressKind.WORKING
    assert resolve_progress_kind(progress.kind.value, "other words") is progress.kind


def test_kind_of_a_later_release_counts_as_ordinary_work():
    assert resolve_progress_kind("later", "waits: for something") is ProgressKind.WORKING
