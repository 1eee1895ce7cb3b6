"""HTTP servers that answer like the sites of a laptop's friends. The test decides what each has."""

import json
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

from capabilities.rules.version import get_release_version
from dmsweb.client.saved_login import SavedLogin

NOT_FOUND = 404, {"type": "urn:dms:problem:not_found", "detail": "not here"}
FORBIDDEN = 403, {"type": "urn:dms:problem:not_authorized", "detail": "your agreement has ended"}
TOTALS = {"GPUsFree": 1, "GPUs": 1, "CenticoresFree": 100, "CenticoresMost": 100}


class FriendSite(ThreadingHTTPServer):
    """`requests` has the path and the fields of each request. While `is_responding` is cleared, requests hang."""

    def __init__(self, name):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.name, self.machine = name, f"{name}-pc"
        self.login = SavedLogin(f"http://127.0.0.1:{self.server_port}", f"token-of-{name}", name=name)
        self.deployments, self.arrays, self.schedules, self.runs, self.requests = [], [], [], [], []
        self.is_off = self.has_ended_agreement = self.has_volume = False
        self.has_capacity, self.computers, self.previous = True, 1, {}
        self.is_responding = threading.Event()
        self.is_responding.set()

    def add_deployment(self, name, status="Running"):
        """Return the id of a new deployment."""
        key = f"{self.name.encode().hex()}{len(self.deployments):02}".ljust(64, "0")
        self.deployments.append(
            {"id": key, "name": name, "status": status, "state": status, "outcome": "", "reason": ""}
            | {"owner_name": "me", "created_at": f"2027-01-0{len(self.name)}T00:00:00Z"}
        )
        return key

    def list_requests(self, ending):
        """Return the fields of the requests whose path ends like this."""
        return [fields for path, fields in self.requests if path.endswith(ending)]

    def respond(self, path, fields):
        """Return the status and the document for a request."""
        if self.is_off:
            return 503, {"type": "urn:dms:problem:site_offline", "detail": f"{self.name} does not answer"}
        self.requests.append((path, fields))
        match path.removeprefix("/dms/node/deployment").strip("/").split("/"):
            case ["deployments"]:
                rows = [] if "asleep_at__isnull" in fields else self.deployments
                return 200, {"items": rows, "total": len(rows), "next": None}
            case ["deployments", key]:
                rows = [row for row in self.deployments if key in (row["name"], row["id"], row["id"][:8])]
                return (200, rows[0]) if rows else NOT_FOUND
            case ["info", "array"] | ["array", "cancel"]:
                array = {"ID": "a" * 64, "Name": fields["ID"], "Total": 1, "Running": 0, "Waiting": 1}
                array |= {"Done": 0, "Failed": 0, "Cancelled": 0}
                return (200, {"Array": array}) if fields["ID"] in self.arrays else NOT_FOUND
            case ["info", "schedule"] | ["schedule", "pause"]:
                return (
                    (200, {"ID": "5" * 64, "Name": fields["ID"]})
                    if fields["ID"] in self.schedules
                    else NOT_FOUND
                )
            case ["comparison"]:
                return self._compare(fields.get("run", []))
            case ["plan"]:
                return self._plan(fields)
            case ["plan", "machines"]:
                machine = {"Name": self.machine, "State": "online", "Why": "", "GPUs": [], "Price": ""}
                site = {"Name": "this site", "DID": "", "Current": True, "Why": "", "Machines": [machine]}
                return 200, {"Sites": [site], "Totals": TOTALS, "OwnOnly": ""}
            case ["new", "previous"]:
                return 200, self.previous
            case ["new"]:
                return 200, {
                    "EnsembleID": self.add_deployment(json.loads(fields["Ensemble"])["metadata"]["name"])
                }
            case ["dms", "computer", "list"]:
                return 200, {"Computers": [{"Guest": True}] * self.computers}
        return 200, {"release": get_release_version(), "Arrays": [], "Schedules": [], "items": [], "total": 0}

    def _plan(self, fields):
        if self.has_ended_agreement:
            return FORBIDDEN
        if fields.get("On", self.machine) != self.machine:
            return NOT_FOUND
        volumes = [{"exists": self.has_volume}]
        return 200, {"placeable": self.has_capacity, "would_queue": not self.has_capacity, "volumes": volumes}

    def _compare(self, keys):
        runs = [
            {
                "id": name.ljust(8, "0"),
                "name": name,
                "state": "Completed",
                "created_at": "2027-01-01T00:00:00Z",
            }
            | {"duration_s": 1, "commit": "", "has_changes": False, "code": "", "has_older_code": False}
            | {"parameters": {}, "metrics": {"val_loss": {"last": loss, "best": loss}}, "curves": {}}
            for name, loss in self.runs
            if name in keys or not keys
        ]
        if len(runs) < max(len(keys), 1):
            return NOT_FOUND
        return 200, {"runs": runs, "parameters": [], "notes": [], "newest_code_run": "", "is_reading": False}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):  # noqa: N802
        self._respond(parse_qs(urlsplit(self.path).query))

    def do_POST(self):  # noqa: N802
        self._respond(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

    def log_message(self, *_):
        """Keep standard error for the command under test."""

    def _respond(self, fields):
        site = self.server
        site.is_responding.wait()
        status, document = site.respond(unquote(urlsplit(self.path).path).removeprefix("/api/v1"), fields)
        if self.headers["Authorization"] != f"Bearer {site.login.token}":
            status, document = 400, {"detail": "the token of another site"}
        body = json.dumps(document).encode()
        with suppress(OSError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)


@contextmanager
def run_joined_site(home, name):
    """Run such a site on loopback, and save its login in `home`."""
    with FriendSite(name) as site:
        threading.Thread(target=site.serve_forever, args=(0.01,), daemon=True).start()
        site.login.save(home)
        try:
            yield site
        finally:
            site.is_responding.set()
            site.shutdown()
