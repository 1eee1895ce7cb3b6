"""Members that the OpenAPI document of release 0.2 named in nine answers, which never had them.

Clients that were generated from that document use these names, and a release removes none. So they stay in the
document as optional and deprecated members, beside the true ones.
"""

from __future__ import annotations

from typing import Any, Final

# The schema that 0.2 gave for the answer of each operation. For a list it named the row, and not the page of rows.
MISNAMED: Final = {
    ("get", "allocations/{id}/attempts/"): "Attempt",
    ("get", "allocations/{id}/samples/"): "AllocationSample",
    ("get", "deployments/{id}/events/"): "Event",
    ("get", "nodes/{id}/benchmarks/"): "Benchmark",
    ("get", "nodes/{id}/events/"): "NodeEvent",
    ("get", "nodes/{id}/foreign/"): "ForeignContainer",
    ("get", "nodes/{id}/ledger/"): "Node",
    ("get", "nodes/{id}/samples/"): "Sample",
    ("post", "tokens/"): "TokenNewResponse",
}
NEVER_SENT: Final = {"deprecated": True, "description": "Never sent. Release 0.2 documented it by mistake."}


def keep_misnamed(result: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
    """Add the misnamed members to the answers of their operations."""
    schemas = result["components"]["schemas"]
    for (method, path), name in MISNAMED.items():
        responses = result["paths"][f"/api/v1/{path}"][method]["responses"]
        body = responses["201" if method == "post" else "200"]["content"]["application/json"]
        body["schema"] = body["schema"] | {
            "properties": dict.fromkeys(schemas[name]["properties"], NEVER_SENT)
        }
    return result
