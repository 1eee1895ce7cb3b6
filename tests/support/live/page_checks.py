"""Check the width and the contrast of a page in the browser."""

import os
from pathlib import Path

from tests.e2e.browser import Visitor
from tests.support.rotation import choose_cases


def choose_windows() -> list[tuple[int, str]]:
    """Return widths with themes. Each width and each theme occurs, and the run's seed pairs them.

    A look of axe-core takes seconds. Whoever wants pictures (DMS_PICTURES) gets all four pairs.
    """
    pairings = [[(1440, "light"), (390, "dark")], [(1440, "dark"), (390, "light")]]
    if os.environ.get("DMS_PICTURES"):
        return [*pairings[0], *pairings[1]]
    return choose_cases(pairings, 1)[0]


def check_page_in_chosen_windows(window: Visitor, name: str) -> None:
    """Check that nothing is too wide or hard to read, in the windows of `choose_windows`."""
    for width, theme in choose_windows():
        window.page.emulate_media(color_scheme=theme)  # type: ignore[arg-type]
        window.page.set_viewport_size({"width": width, "height": 900})
        assert window.overflow() <= 0
        assert window.violations() == []
        if folder := os.environ.get("DMS_PICTURES"):
            window.page.screenshot(path=str(Path(folder) / f"{name}-{width}-{theme}.png"), full_page=True)
    window.page.set_viewport_size({"width": 1440, "height": 900})
