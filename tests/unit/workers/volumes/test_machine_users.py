"""A container writes to folders of the machine as the person who deploys, where the account names a user."""

import pwd
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from dmsweb.accounts.services import set_machine_user
from node.machines.rules.executors import get_abilities
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import Mount
from workers.volumes.machine_user import apply_machine_user

SOMEBODY = next(one for one in pwd.getpwall() if one.pw_uid)


def run_as(tmp_path: Path, name: str, params: dict[str, Any] | None = None, **changes: Any) -> Any:
    home, folder = tmp_path / "home", tmp_path / "media"
    for place in (home / "data", folder):
        place.mkdir(parents=True, exist_ok=True)
    source = home / "data" if changes.pop("named", False) else folder
    allocation = SimpleNamespace(
        owner=SimpleNamespace(
            user=SimpleNamespace(machine_user=name) if name else None, is_guest=changes.pop("is_guest", False)
        ),
        node=SimpleNamespace(name="box"),
        abilities=get_abilities(changes.pop("executor", "docker")),
    )
    given = {"image": "x"} | (params or {})
    return (
        apply_machine_user(Workload.from_params(given), allocation, [Mount(source, "/d")], home).user or None
    )  # type: ignore[arg-type]


def test_container_with_a_host_mount_runs_as_the_machine_user_of_its_owner(tmp_path: Path) -> None:
    assert run_as(tmp_path, SOMEBODY.pw_name) == f"{SOMEBODY.pw_uid}:{SOMEBODY.pw_gid}"


@pytest.mark.parametrize(
    "changes",
    [{"named": True}, {"is_guest": True}, {"executor": "process"}, {"params": {"user": "7"}}],
)
def test_container_user_is_unchanged_in_all_other_cases(tmp_path: Path, changes: dict[str, Any]) -> None:
    assert run_as(tmp_path, SOMEBODY.pw_name, **changes) == changes.get("params", {}).get("user")
    assert run_as(tmp_path, "", **changes) == changes.get("params", {}).get("user")
    assert run_as(tmp_path, "nobody-here", **changes) == changes.get("params", {}).get("user")


def test_machine_user_root_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ExecutorError, match="who is root on box") as caught:
        run_as(tmp_path, pwd.getpwuid(0).pw_name)
    assert caught.value.cause is Cause.CONFINEMENT


def test_an_account_names_only_an_ordinary_user_that_exists(db: None, django_user_model: Any) -> None:
    user = django_user_model.objects.create(username="bob")
    assert set_machine_user(user, SOMEBODY.pw_name).machine_user == SOMEBODY.pw_name
    for name, reason in (("root", "every right"), ("nobody-here", "has no user")):
        with pytest.raises(Refusal, match=reason):
            set_machine_user(user, name)
    assert set_machine_user(user, "").machine_user == ""
