"""A request for each behavior and route, with the names of the scene's deployment, volume and secret."""

from node.actors.registry import REGISTRY
from tests.support.web.access_matrix import build_path, list_routes
from tests.support.web.share_matrix import NAME, Probe, ShareScene
from tests.unit.dmsweb.access import BEHAVIORS, BODIES, ROUTES

# Members of requests that can name the things of the scene.
NAMING = {"ID", "EnsembleID", "AllocName", "ExecutionID", "Deployment", "Name"}


def build_behavior_probes(things: ShareScene) -> dict[str, Probe]:
    """Return a request for each behavior that a deployer may invoke, made from the members that it declares."""
    key, allocation = things.deployment.pk, things.allocation.pk
    values = {
        "ID": key,
        "EnsembleID": key,
        "Deployment": key,
        "AllocName": allocation,
        "ExecutionID": allocation,
    }
    values |= {"Name": NAME, "Owner": "bob"}
    required = {"Epoch": 0, "Port": 1, "Files": "look", "To": "bob", "Ensemble": "x"}
    required |= {
        "Service": "hello",
        "Replicas": {"hello": 2},
        "Limits": {"RAMBytes": 1 << 30},
        "Key": "dms_0",
        "PublicKey": "x",
        "Client": "x",
        "Host": "x",
    }
    found = {}
    for entry in REGISTRY:
        if "d" in BEHAVIORS.get(entry.path, ""):
            members = {field.alias or name: field for name, field in entry.request.model_fields.items()}
            body = {name: value for name, value in values.items() if name in members}
            if "ID" in members and "/volume/" in entry.path:
                body["ID"] = int(things.scene.keys["volumes"])
            if "Backup" in members:
                body.pop("Name", None)  # it only repeats how the backup was found
            body |= {
                name: required[name] for name in required.keys() & members if members[name].is_required()
            }
            if entry.path.startswith("/dms/computer/"):  # a malformed request would never meet the check
                of_computer = {"ID": 1, "Key": "0" * 64, "Proof": "0" * 128}
                body |= {name: value for name, value in of_computer.items() if name in members}
            found[entry.path] = Probe(
                "POST", f"/api/v1{entry.path}", body, bool(NAMING & body.keys()), json=True
            )
    return found


def build_route_probes(things: ShareScene) -> dict[str, Probe]:
    """Return a request for each route that a deployer may use, or that names the deployment."""
    found = {}
    for key, (method, _) in list_routes().items():
        route = key.removeprefix(f"{method}:")
        kind = route.removeprefix("api/v1/").split("/")[0]
        names = "<" in route and kind in ("deployments", "allocations", *things.scene.keys)
        if names or (
            method == "GET" and "d" in ROUTES[key] and not route.startswith(("account/2fa", "api/schema"))
        ):
            path = build_path(things.scene, route).replace("/alice/", "/bob/")
            rest = route.startswith("api/") and method != "GET"
            body = BODIES.get(key, {}) | ({} if rest else {"with": "alice", "to": "bob"})
            found[key] = Probe(method, path, body, names, json=rest)
    return found
