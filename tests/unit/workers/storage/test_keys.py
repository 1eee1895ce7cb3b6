"""Where the keys of an allocation come to lie, by its container's own users."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator

from deployments.spec.ensemble.model import KeySpec
from workers.executors.order import ContainerView
from workers.storage.secret.keys import build_key_copies, resolve_user_home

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
    ((_, archive),) = build_key_copies(keys, {"KEY": b"private"})
    with tarfile.open(fileobj=io.BytesIO(b"".join(archive(ContainerView((7, 8), read))))) as found:
        entries = {entry.name: (oct(entry.mode), entry.uid, entry.gid) for entry in found}
        logins = found.extractfile("home/ana/.ssh/authorized_keys")
        assert logins is not None
        assert logins.read() == b"ssh-rsa OLD\nssh-rsa NEW me\n"
    assert entries == {
        "home/ana/.ssh": ("0o700", 7, 8),
        "home/ana/.ssh/id": ("0o600", 7, 8),
        "home/ana/.ssh/authorized_keys": ("0o600", 7, 8),
        "opt/key": ("0o600", 7, 8),
    }
    assert build_key_copies([], {}) == build_key_copies(keys[1:2], {}) == ()
    assert [resolve_user_home(uid, PASSWD) for uid in (0, 7, 9)] == ["/root", "/home/ana", "/"]
    assert resolve_user_home(0, "") == "/root"
