"""Check the width and the contrast of a page in the browser."""

from __future__ import annotations

import os
from pathlib import Path

from tests.e2e.browser import Visitor


def check_page_layout(window: Visitor, name: str) -> None:
    """Nothing is too wide or hard to read. Keep pictures where somebody wants to look at them (DMS_PICTURES)."""
    for theme in ("light", "dark"):
        window.page.emulate_media(color_scheme=theme)  # type: ignore[arg-type]
        for width in (1440, 390):
            window.page.set_viewport_size({"width": width, "height": 900})
            assert window.overflow() <= 0
            assert window.violations() == []
            if folder := os.environ.get("DMS_PICTURES"):
                window.page.screenshot(path=str(Path(folder) / f"{name}-{width}-{theme}.png"), full_page=True)
    window.page.set_viewport_size({"width": 1440, "height": 900})
