"""Where the keys of an allocation come to lie, by its container's own users."""

import io
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from capabilities.services import ensure_user_identity
from deployments.ensemble.model import KeySpec
from dmsweb.accounts.services import create_user
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service
from tests.support.executors.docker_requests import make_request
from workers.executors.order import ArchiveFactory, ContainerView, Mount
from workers.secrets.delivery import attach_secrets, build_key_copies, resolve_user_home

PASSWD = "root:x:0:0::/root:/bin/sh\nana:x:7:8::/home/ana:/bin/sh\n"


def test_keys_are_placed_at_their_standard_paths_with_private_permissions() -> None:
    there = {"/etc/passwd": PASSWD.encode(), "/home/ana/.ssh/authorized_keys": b"ssh-rsa OLD\n"}

    def read(path: str) -> Iterator[bytes] | None:
        return iter([there[path]]) if path in there else None

    keys = [
        KeySpec("ssh", file="ssh-rsa NEW me"),
        KeySpec("ssh", file="~/.ssh/id_rsa.pub"),  # a path, as earlier releases accepted it
        KeySpec("ssh", secret="KEY", dest="/home/ana/.ssh/id"),
        KeySpec("gpg", secret="KEY", dest="/opt/key"),
    ]
    ((_, archive),) = build_key_copies(keys, {"KEY": b"private"}, "web")
    with tarfile.open(fileobj=io.BytesIO(b"".join(archive(ContainerView((7, 8), read))))) as found:
        entries = {entry.name: (oct(entry.mode), entry.uid, entry.gid) for entry in found}
        logins = found.extractfile("home/ana/.ssh/authorized_keys")
        assert logins is not None
        assert logins.read() == b"ssh-rsa OLD\nssh-rsa NEW me dms:web\n"
    assert entries == {
        "home/ana/.ssh": ("0o700", 7, 8),
        "home/ana/.ssh/id": ("0o600", 7, 8),
        "home/ana/.ssh/authorized_keys": ("0o600", 7, 8),
        "opt/key": ("0o600", 7, 8),
    }
    assert [resolve_user_home(uid, PASSWD) for uid in (0, 7, 9)] == ["/root", "/home/ana", "/"]
    assert resolve_user_home(0, "") == "/root"


def rewrite_logins(copies: Sequence[tuple[str, ArchiveFactory]], existing: str) -> str:
    """Return root's `authorized_keys` after the copies."""
    files = {"/root/.ssh/authorized_keys": existing.encode()}
    view = ContainerView((0, 0), lambda path: iter([files.get(path, b"")]))
    for _, archive in copies:
        with tarfile.open(fileobj=io.BytesIO(b"".join(archive(view)))) as packed:
            files |= {
                f"/{entry.name}": file.read() for entry in packed if (file := packed.extractfile(entry))
            }
    return files["/root/.ssh/authorized_keys"].decode()


def test_former_keys_are_removed_and_those_of_people_and_other_services_stay() -> None:
    kept = "ssh-rsa BY-HAND\nssh-rsa OTHER dms:db\n"
    existing = f"ssh-rsa OLD dms:web\n{kept}ssh-rsa RENAMED dms:gone\nssh-rsa NEW\n"
    copies = build_key_copies([KeySpec("ssh", file="ssh-rsa NEW")], {}, "web", {"db"})
    rewritten = rewrite_logins(copies, existing)
    assert rewritten == rewrite_logins(copies, rewritten) == f"{kept}ssh-rsa NEW dms:web\n"


@pytest.mark.ci
def test_last_key_is_removed_by_a_version_without_keys(db: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node, owner = factories.make_node(), ensure_user_identity(create_user("root", admin=True))
    scene = Scene(node, owner, owner, owner)

    def list_copies() -> Sequence[tuple[str, ArchiveFactory]]:
        request = make_request(mounts=(Mount(Path("/nowhere"), "/root"),))
        return attach_secrets(request, scene.row.allocations.get()).copies

    def make_tree(**more: object) -> dict[str, object]:
        return factories.make_ensemble({"web": make_service(more={"volumes": ["home:/root"], **more})})

    scene.run(make_tree())
    assert not list_copies()
    scene.apply(make_tree(keys=[{"type": "ssh", "file": "ssh-rsa OLD"}]))
    scene.work()
    logins = rewrite_logins(list_copies(), "ssh-rsa BY-HAND\n")
    assert "OLD" in logins
    scene.apply(make_tree())
    scene.work()
    assert rewrite_logins(list_copies(), logins) == "ssh-rsa BY-HAND\n"
