"""The general form of a path in a compose file, such as `services.*.healthcheck.test`.

Rules go by this form. A key's name alone says nothing: a service may be called `test`, and a volume `labels`.
"""

import re
from functools import lru_cache
from typing import Final

SECTIONS: Final = ("services", "volumes", "networks", "configs", "secrets", "models")
SERVICE: Final = "services.*"


def build_service_patterns(names: str) -> frozenset[str]:
    """Return the general paths of these members of a service."""
    return frozenset(f"{SERVICE}.{name}" for name in names.split())


# The author chooses the keys of these maps.
_NAMED: Final = frozenset(SECTIONS) | build_service_patterns(
    "networks depends_on models ulimits build.ulimits"
)
# A list of KEY=VALUE means the same as a map here.
PAIRS: Final = frozenset({"networks.*.labels", "volumes.*.labels"}) | build_service_patterns(
    "annotations environment labels sysctls deploy.labels build.args build.labels build.additional_contexts build.ssh "
    "pre_start[].environment post_start[].environment pre_stop[].environment"
)
# Only these members may be passed over without a note.
SILENT: Final = (
    # The loader reads them.
    frozenset({"name"})
    | build_service_patterns("profiles")
    # Compose does nothing with them on Linux and without Swarm.
    | {"version"}
    | build_service_patterns(
        "deploy.labels ports[].mode ports[].name ports[].app_protocol volumes[].consistency"
    )
    # Hooks run for each copy here, and a note says so where that is not wanted.
    | build_service_patterns("pre_start[].per_replica")
    # It says only which logs `up` prints.
    | build_service_patterns("attach")
)
# One step of a path: an index, a key in quotes, or a bare key.
_STEP = re.compile(r"""(\[\d+\])|\['(?:[^'\\]|\\.)*'\]|\["(?:[^"\\]|\\.)*"\]|[^.\[]+""")


@lru_cache(maxsize=1024)
def generalize_path(path: str) -> str:
    """Return the general form of a path: `services.web.ports[0]` is `services.*.ports[]`."""
    general = ""
    for step in _STEP.finditer(path):
        general = f"{general}[]" if step[1] else extend_path_pattern(general, step[0])
    return general


def extend_path_pattern(general: str, key: str) -> str:
    """Return the general path of a member of the map at `general`. The root has the empty path."""
    name = "*" if general in _NAMED else key
    return f"{general}.{name}" if general else name
