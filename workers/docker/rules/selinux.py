"""Asks an engine with SELinux to label folders so that containers may use them.

Docker and Podman relabel an entry of `Binds` that has the option `z`, and never a bind in `Mounts`. The private label
`Z` would lock out the replicas and hooks that use the same volume.
"""

from collections.abc import Collection
from typing import Final

from workers.docker.rules.documents import HostConfig

# For the node's own helpers. They reach into any volume, container or socket of the node, and must change no label.
UNCONFINED: Final = "label=disable"


def relabel_binds(config: HostConfig, sources: Collection[str]) -> HostConfig:
    """Return the configuration in which the binds of these paths get the label that all containers share."""
    mounts, binds = [], list(config.get("Binds", ()))
    for index, mount in enumerate(config.get("Mounts", ())):
        source, target = mount.get("Source", ""), mount["Target"]
        # `Binds` cannot quote a colon.
        if mount["Type"] != "bind" or source not in sources or ":" in source:
            mounts.append(mount)
        elif ":" in target:
            mounts.append(mount)
            binds.append(f"{source}:/dev/.relabel-{index}:ro,z")
        else:
            binds.append(f"{source}:{target}:{'ro' if mount.get('ReadOnly') else 'rw'},z")
    return config | {"Mounts": mounts, "Binds": binds}
