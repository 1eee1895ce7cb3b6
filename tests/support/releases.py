"""The earlier releases, by their commits. The shared data has a folder for each, with its source and its check."""

from pathlib import Path

from tests.support.require import require

V0_1, V0_2, V0_3, V0_4, V0_5, V0_6 = "8546801", "5627d4a", "6d82045", "037e08d", "618cb864", "07615f2f"


def get_release_kit(release: str) -> Path:
    """Return the folder of a release, or end the test with the reason."""
    return Path(require("shared"), "released", release)


def get_release_source(release: str) -> Path:
    """Return the archive of a release's source."""
    return get_release_kit(release) / "source.tar.gz"
