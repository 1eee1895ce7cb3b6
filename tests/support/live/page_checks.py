"""Check the width and the contrast of a page in the browser."""

import os
from pathlib import Path

from tests.e2e.browser import Visitor
from tests.support.rotation import choose_cases
from tests.support.services import wait_for

WINDOWS = [(390, "dark"), (1440, "light"), (390, "light"), (1440, "dark")]


def check_page_in_chosen_windows(window: Visitor, name: str) -> None:
    """Check that nothing is too wide in any window, or hard to read in the one that the run's seed chooses.

    A look of axe-core takes seconds. Whoever wants pictures (DMS_PICTURES) gets all windows.
    """
    folder = os.environ.get("DMS_PICTURES")
    for width, theme in WINDOWS if folder else choose_cases(WINDOWS, 1):
        window.page.emulate_media(color_scheme=theme)  # type: ignore[arg-type]
        window.page.set_viewport_size({"width": width, "height": 900})
        assert window.violations() == []
        if folder:
            window.page.screenshot(path=str(Path(folder) / f"{name}-{width}-{theme}.png"), full_page=True)
    for width in (390, 1440):
        window.page.set_viewport_size({"width": width, "height": 900})
        # Charts follow the window a moment later.
        wait_for(lambda: window.overflow() <= 0, timeout_s=10, what=f"{name} to fit into {width} pixels")
