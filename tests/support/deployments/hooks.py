"""A deployment from a private Git repository, with its webhook."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from django.test import Client
from django.utils import timezone

from deployments.hooks.redeploy import list_due_hooks, process_hook_calls
from deployments.models import HookCall
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import load_version_ensemble
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble
from tests.support.git_server import run_git

TOKEN = "the-token-of-alice"


@dataclass
class HookedDeployment:
    scene: Scene
    folder: Path
    url: str
    path: str = ""

    @property
    def secret(self) -> str:
        return "git." + self.url.split("/")[2].replace(":", "_")

    def commit(self, text: str) -> None:
        (self.folder / "page").write_text(text)
        run_git(self.folder, "add", ".")
        run_git(self.folder, "commit", "-qm", text)

    def tree(self, place: str = "#main") -> dict[str, Any]:
        digest = self.scene.ask("files/git", Address=self.url + place)["Bundle"]
        return make_shop_ensemble(make_service(files=[{"path": "/site", "bundle": digest}]))

    def hook(self, verb: str = "new", who: Any = None, *, pull: bool = False) -> None:
        self.path = self.scene.ask(f"update/hook/{verb}", who, ID=self.scene.key, Pull=pull)["Path"]

    def call(self, **headers: str) -> Any:
        return Client(enforce_csrf_checks=True).post(self.path, headers=headers)

    def push(self, branch: str = "main", delivery: str = "") -> Any:
        body = json.dumps({"ref": f"refs/heads/{branch}", "repository": {"default_branch": "main"}})
        headers = {"X-GitHub-Event": "push", "X-GitHub-Delivery": delivery}
        return Client().post(self.path, body, content_type="application/json", headers=headers)

    def sweep(self, *, later: bool = False) -> None:
        """Do what the sweep and its tasks do; `later`: after every pause."""
        if later:
            HookCall.objects.exclude(due_at=None).update(due_at=timezone.now())
        for key in list_due_hooks(timezone.now()):
            process_hook_calls(key)

    def calls(self) -> list[dict[str, Any]]:
        """Return the calls, the oldest first."""
        return list(reversed(self.scene.ask("update/hook/info", ID=self.scene.key)["Hook"]["Calls"]))

    def states(self) -> list[str]:
        return [call["State"] for call in self.calls()]

    def page(self) -> str:
        """Return the file that the wanted version mounts."""
        [digest] = load_version_ensemble(self.scene.row.version_id).allocations["web"].workload.bundles
        return (get_upload_store(self.scene.alice).file(digest, "page", 100) or b"").decode()
