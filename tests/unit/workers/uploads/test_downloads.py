"""Downloads: once for all, continued after an interruption, checked, and only from where the node's owner allows it."""

from pathlib import Path

import pytest

from capabilities.rules.hosts import is_public
from capabilities.rules.refusal import Refusal
from tests.support.storage.downloads import CHECKSUM, CONTENT, Server, server
from workers.uploads.downloads import ensure_downloaded
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE

__all__ = ["server"]

pytestmark = pytest.mark.ci


def test_interrupted_download_resumes_and_is_shared_by_later_callers(tmp_path: Path, server: Server) -> None:
    server.cut = 1_500_000
    place = ensure_downloaded(BundleStore(tmp_path), server.url.replace("disk", "moved"), CHECKSUM)
    assert place.read_bytes() == CONTENT
    assert server.ranges == ["", "bytes=1500000-"]
    assert ensure_downloaded(BundleStore(tmp_path), server.url, CHECKSUM) == place
    assert len(server.ranges) == 2

    BundleStore(tmp_path).clean({CHECKSUM}, -1)
    assert place.exists()
    BundleStore(tmp_path).clean((), -1)
    assert not place.exists()


def test_download_with_a_wrong_checksum_or_without_space_is_not_kept(tmp_path: Path, server: Server) -> None:
    with pytest.raises(Refusal, match=CHECKSUM) as refused:
        ensure_downloaded(BundleStore(tmp_path), server.url, f"sha256:{'ab' * 32}")
    assert refused.value.code == "wrong_checksum"
    with pytest.raises(Refusal, match="no room for 2048000"):
        ensure_downloaded(
            BundleStore(tmp_path), server.url, CHECKSUM, too_large=lambda size: f"no room for {size}"
        )
    with pytest.raises(Refusal, match="it was stopped"):
        server.cut = 10
        ensure_downloaded(BundleStore(tmp_path), server.url, CHECKSUM, stopped=lambda: True)


def test_private_addresses_are_refused_unless_the_owner_allows_them(
    tmp_path: Path, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(ALLOWED_VARIABLE)
    with pytest.raises(Refusal, match="127.0.0.1, which is not public") as refused:
        ensure_downloaded(BundleStore(tmp_path), server.url, CHECKSUM)
    assert f"{ALLOWED_VARIABLE}=127.0.0.1" in refused.value.hint
    assert server.ranges == []


@pytest.mark.parametrize(
    ("address", "public"),
    [
        ("93.184.215.14", True),
        ("2606:2800:21f:cb07::1", True),
        ("64:ff9b::5db8:d70e", True),
        ("169.254.169.254", False),
        ("10.0.0.1", False),
        ("100.64.0.1", False),
        ("0.0.0.0", False),
        ("224.0.0.1", False),
        ("::1", False),
        ("fd00:ec2::254", False),
        ("fe80::1%eth0", False),
        ("::ffff:127.0.0.1", False),
        ("64:ff9b::7f00:1", False),
        ("2002:7f00:1::", False),
    ],
)
def test_addresses_are_classified_as_public_or_private(address: str, public: bool) -> None:
    assert is_public(address) is public
