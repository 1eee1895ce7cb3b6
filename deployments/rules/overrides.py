"""Records which settings of a file were overridden by an option, so that the next version can keep them."""

from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from deployments.ensemble.model import Ensemble


class Setting(StrEnum):
    """A part of a file that a request can override."""

    PLACEMENT = "placement"  # by `On`
    MAX_RUNTIME = "max_runtime"  # by `MaxRuntimeSeconds`, or by a resize
    RESOURCES = "resources"  # by a resize


# The file's own value of each overridden setting. The values that apply instead are in the stored ensemble, where
# moves and resizes change them.
type Overrides = dict[str, object]


def read_setting(ensemble: Ensemble, setting: Setting) -> object:
    """Return what an ensemble says about a setting, in a form that survives storage as JSON."""
    match setting:
        case Setting.PLACEMENT:
            peers = {name: node.peer for name, node in ensemble.nodes.items() if node.peer}
            return {"site": ensemble.site, "peers": peers}
        case Setting.MAX_RUNTIME:
            return ensemble.max_runtime_ns
        case Setting.RESOURCES:
            return {
                name: [spec.document().get("resources"), spec.max_runtime_ns]
                for name, spec in ensemble.allocations.items()
            }


def list_edited_settings(before: Ensemble, after: Ensemble) -> list[Setting]:
    """Return the settings in which two files differ."""
    return [setting for setting in Setting if read_setting(before, setting) != read_setting(after, setting)]
