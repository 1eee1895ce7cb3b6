"""Builds the ensemble of one allocation that `/dms/node/container/start` submits for a single container."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from deployments.ensemble import manifest
from deployments.ensemble.text.placeholders import escape_request_placeholders

NODE: Final = "here"
STARTED_BY: Final = "started_by"
CONTAINER_START: Final = "container/start"
LABEL_MAX: Final = 63
_NOT_IN_NAMES: Final = re.compile(r"[^a-z0-9-]+")


def derive_container_name(image: str, command: Sequence[str]) -> str:
    """Return the default name of a container: that of its image, or else that of its program."""
    text = image.partition("@")[0].rpartition("/")[2].partition(":")[0] or (command[0] if command else "")
    label = _NOT_IN_NAMES.sub("-", text.rpartition("/")[2].lower()).strip("-")[:LABEL_MAX].strip("-")
    return label or "container"


def build_single_allocation_id(deployment_id: str, name: str) -> str:
    """Return the id of the allocation in such a deployment."""
    return manifest.format_allocation_id(deployment_id, NODE, name)


def build_container_ensemble(
    name: str,
    *,
    executor: str,
    kind: str,
    execution: Mapping[str, Any],
    resources: Mapping[str, Any],
    ports: Sequence[Mapping[str, Any]],
) -> dict[str, Any]:
    """Return the ensemble, without members of `execution` that have no value."""
    params = escape_request_placeholders({key: value for key, value in execution.items() if value})
    node: dict[str, Any] = {"allocations": [name]}
    if ports:
        node["ports"] = [{"allocation": name, **port} for port in ports]
    return {
        "metadata": {"name": name, STARTED_BY: CONTAINER_START},
        "allocations": {
            name: {
                "type": kind,
                "executor": executor,
                "resources": dict(resources),
                "execution": {"type": executor} | params,
            }
        },
        "nodes": {NODE: node},
    }


def is_standalone_container(metadata: Mapping[str, Any]) -> bool:
    """Return whether `/dms/node/container/start` created the deployment, so that it ends with its container."""
    return metadata.get(STARTED_BY) == CONTAINER_START
