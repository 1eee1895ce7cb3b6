"""A compose project in a folder, which a test deploys and applies without a site."""

import os
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from deployments.allocations.services.uptime import mark_allocations_up
from deployments.engine.advance import deployment_advance
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Deployment
from deployments.rules.versions import build_desired_allocations
from deployments.secrets.issued_values import issue_instance_secrets
from deployments.secrets.services import store_secret
from deployments.submission.submitted_file import apply_site_defaults, parse_submitted_file
from deployments.submission.version_changes import ChangeTriggers, RevisedEnsemble, assign_revisions
from deployments.updates.services import apply_version_change, build_version_change
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import load_version_allocations
from node.models import Node
from tests.support.deployments import factories
from tests.support.reports import report_prepared

COMPOSE = """
name: shop
services:
  db:
    image: registry.example.org/db:17
    environment: {USER: shop, PASSWORD: "${secret:DB_PASSWORD}", ZONE: UTC}
    volumes: ["data:/data", "/scratch", "./db.conf:/etc/db.conf:ro"]
  web:
    build: app
    depends_on: [db]
    ports: ["20080:80", "20443:443"]
    volumes: ["./site:/site:ro", "./config:/config"]
  worker:
    image: registry.example.org/worker:1
volumes: {data: {}}
"""

# Translates compose.yaml as `deploy` does, and writes the chunks into a folder. It also runs in release 0.2.0.
PACK = """
import sys
from pathlib import Path

if __name__ == "__main__":
    from dmsweb.cli.deployment.translate import converted
    from dmsweb.cli.files.luggage import Luggage as Uploads
    from dmsweb.cli.files.scan import scan
    keyword = "luggage"
else:
    from dmsweb.client.uploads.compose import translate_compose_files as converted
    from dmsweb.client.uploads.scan import scan_into_bundle as scan
    from dmsweb.client.uploads.uploads import Uploads
    keyword = "uploads"

def pack(folder, keep):
    uploads = Uploads()
    text = converted([str(folder / "compose.yaml")], folder, **{keyword: uploads}).text
    for (place, _, _), packed in uploads._found.items():
        later = {}
        if hasattr(packed, "for_image"):
            later = {"dated": not packed.for_image, "owned": packed.owned, "for_image": packed.for_image}
        ignored = packed.ignored if __name__ == "__main__" else packed.selection
        scan(place, keep, ignored=ignored, **later)
    return text

if __name__ == "__main__":
    print(pack(Path(sys.argv[1]), lambda digest, data: Path(sys.argv[2], digest).write_bytes(data)))
"""


class Project:
    """The folder of a project, and its deployment."""

    def __init__(self, node: Node, owner: Identity, folder: Path) -> None:
        self.node, self.owner, self.folder = node, owner, folder
        self.key = ""

    @property
    def deployment(self) -> Deployment:
        return Deployment.objects.get(pk=self.key)

    def write(self, **files: str) -> None:
        """Write files; two underscores in a name stand for a slash, and one for a dot."""
        for name, text in files.items():
            path = self.folder / name.replace("__", "/").replace("_", ".")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def secret(self, name: str, value: str) -> None:
        store_secret(name, value.encode(), owner=self.owner, team=None, by=self.owner)

    def text(self, release: Path | None = None) -> str:
        """Upload the files and return the ensemble, both as this release does or the one in the folder `release`."""
        store = get_upload_store(self.owner)
        if release is None:
            program: dict[str, Any] = {"__name__": "pack"}
            exec(PACK, program)  # noqa: S102
            text = str(program["pack"](self.folder, lambda _, data: store.add_all([data])))
        else:
            (chunks := release / "chunks").mkdir()
            command = [sys.executable, "-c", PACK, str(self.folder), str(chunks)]
            environment = os.environ | {"PYTHONPATH": str(release)}
            text = subprocess.check_output(command, cwd=release, env=environment, text=True)
            store.add_all([path.read_bytes() for path in chunks.iterdir()])
        for spec in parse_submitted_file(text).parsed.require_ensemble().allocations.values():
            for digest in spec.workload.bundles:
                store.commit_bundle(digest)
        return text

    def deploy(self, release: Path | None = None) -> None:
        """Deploy the project, and let it run."""
        self.key = factories.submit_ensemble(self.node, self.owner, self.text(release)).pk  # type: ignore[arg-type]
        self.settle()

    def settle(self) -> None:
        """Do what workers would do, until the deployment has nothing more to do."""
        while deployment_advance(self.key) and self.work():
            continue
        assert (self.deployment.status, self.deployment.update) == ("Running", None)

    def work(self) -> bool:
        """Do one step of a worker, and say whether there was any."""
        rows = self.deployment.instances.filter(status__in=("pending", "running"))
        for row in rows.filter(status="running", desired="retire"):
            return factories.report_ended(row, "stopped")
        for row in rows.filter(status="pending", desired="standby", prepared_at=None):
            report_prepared(row)
            return True
        for row in rows.filter(status="pending").exclude(execution_id=""):
            issue_instance_secrets(row)
            return factories.started(row)
        later, running = (
            timezone.now() + timedelta(minutes=1),
            list(rows.values_list("execution_id", flat=True)),
        )
        return bool(mark_allocations_up(self.key, self.node.pk, later, running))

    def ensemble(self) -> Ensemble:
        return parse_submitted_file(self.text()).parsed.require_ensemble()

    def revised(self, counts: ChangeTriggers = ChangeTriggers.SECRETS) -> RevisedEnsemble:
        return assign_revisions(self.deployment, apply_site_defaults(self.owner, self.ensemble())[0], counts)

    def replaced(self, counts: ChangeTriggers = ChangeTriggers.SECRETS) -> set[str]:
        """Return the allocations that applying the folder would replace."""
        before = load_version_allocations(self.deployment.version_id)
        after = build_desired_allocations(self.revised(counts).ensemble)
        return {name for name, one in after.items() if name not in before or before[name].hash != one.hash}

    def apply(self, counts: ChangeTriggers = ChangeTriggers.SECRETS) -> bool:
        """Apply the folder, and say whether that has made a version."""
        text = self.text()
        ensemble = parse_submitted_file(text).parsed.require_ensemble()
        change = build_version_change(self.deployment, self.owner, ensemble, source=text, triggers=counts)
        return apply_version_change(change, now=timezone.now()) is not None

    def serving(self, name: str) -> Allocation:
        return self.deployment.allocations.get(name=name)
