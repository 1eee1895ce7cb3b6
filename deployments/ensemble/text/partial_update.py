"""The next version of a deployment in which only some services are as a new text says."""

from collections.abc import Collection, Mapping

import yaml

from deployments.ensemble.model import Ensemble
from deployments.ensemble.text.editing import parse_literal_yaml, unwrap_ensemble_data


def include_dependencies(ensemble: Ensemble, services: Collection[str]) -> set[str]:
    """Return the services with those on which they depend, also through others."""
    needs: Mapping[str, list[str]] = {
        spec.service: [ensemble.allocations[name].service for name in spec.depends_on]
        for spec in ensemble.allocations.values()
    }
    included, waiting = set[str](), list(services)
    while waiting:
        if (name := waiting.pop()) not in included:
            included.add(name)
            waiting += needs.get(name, ())
    return included


def merge_selected_services(text: str, deployed: str, services: Collection[str]) -> str:
    """Return `text` for these services. The others are as in the `deployed` text, or absent if that lacks them."""
    data, before = parse_literal_yaml(text), unwrap_ensemble_data(parse_literal_yaml(deployed) or {})[1]
    top = unwrap_ensemble_data(data)[1]
    kept = {name: spec for name, spec in before.get("allocations", {}).items() if name not in services}
    chosen = {name: spec for name, spec in top["allocations"].items() if name in services}
    top["allocations"] = specs = kept | chosen
    for spec in chosen.values():
        if "depends_on" in spec:
            spec["depends_on"] = [name for name in spec["depends_on"] if name in specs]
        if "wait_for" in spec:
            spec["wait_for"] = {
                name: condition for name, condition in spec["wait_for"].items() if name in specs
            }
    nodes: dict[str, dict[str, list[object]]] = {}
    for source_nodes, names in ((before.get("nodes", {}), kept), (top["nodes"], chosen)):
        for key, node in source_nodes.items():
            if node_allocations := [name for name in node["allocations"] if name in names]:
                merged = nodes.setdefault(key, node | {"allocations": [], "ports": []})
                merged["allocations"] += node_allocations
                merged["ports"] += [
                    port
                    for port in node.get("ports", ())
                    if port.get("allocation", node_allocations[0]) in node_allocations
                ]
    top["nodes"] = nodes
    # The first line says that the text comes from a compose file, which counts when versions are compared.
    return f"{text.splitlines()[0]}\n{yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=1_000)}"
