"""The next version of a deployment in which only some services are as a new text says."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import yaml

from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.text.editing import data_of, top_of


def with_needed(ensemble: Ensemble, services: Collection[str]) -> set[str]:
    """Return the services with those on which they depend, also through others."""
    needs: Mapping[str, list[str]] = {
        spec.service: [ensemble.allocations[name].service for name in spec.depends_on]
        for spec in ensemble.allocations.values()
    }
    found, waiting = set[str](), list(services)
    while waiting:
        if (name := waiting.pop()) not in found:
            found.add(name)
            waiting += needs.get(name, ())
    return found


def only_changed(text: str, deployed: str, services: Collection[str]) -> str:
    """Return `text` for these services. The others are as in the `deployed` text, or absent if that lacks them."""
    data, before = data_of(text), top_of(data_of(deployed) or {})[1]
    top = top_of(data)[1]
    kept = {name: spec for name, spec in before.get("allocations", {}).items() if name not in services}
    chosen = {name: spec for name, spec in top["allocations"].items() if name in services}
    top["allocations"] = specs = kept | chosen
    for spec in chosen.values():
        if "depends_on" in spec:
            spec["depends_on"] = [name for name in spec["depends_on"] if name in specs]
        if "wait_for" in spec:
            spec["wait_for"] = {name: one for name, one in spec["wait_for"].items() if name in specs}
    nodes: dict[str, dict[str, list[object]]] = {}
    for listed, names in ((before.get("nodes", {}), kept), (top["nodes"], chosen)):
        for key, node in listed.items():
            if here := [name for name in node["allocations"] if name in names]:
                merged = nodes.setdefault(key, node | {"allocations": [], "ports": []})
                merged["allocations"] += here
                merged["ports"] += [
                    one for one in node.get("ports", ()) if one.get("allocation", here[0]) in here
                ]
    top["nodes"] = nodes
    # The first line says that the text comes from a compose file, which counts when versions are compared.
    return f"{text.splitlines()[0]}\n{yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=1_000)}"
