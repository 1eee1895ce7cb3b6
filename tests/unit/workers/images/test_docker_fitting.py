"""Which images run on a machine: its own architecture, what its processor does besides, what its kernel emulates."""

from pathlib import Path

import pytest

from workers.images.platforms import describe_platform_mismatch

QEMU = "enabled\ninterpreter /usr/bin/qemu-aarch64-static\nflags: F\noffset 0\nmagic {magic}\nmask ff\n"
ARM64 = "7f454c460201010000000000000000000200b700"


@pytest.mark.parametrize(
    ("image", "machine", "fits"),
    [
        ("amd64", "amd64", True),
        ("x86_64", "amd64", True),
        ("386", "amd64", True),
        ("arm", "arm64", True),
        ("arm64", "amd64", False),
        ("amd64", "arm64", False),
        ("", "amd64", True),  # some images do not tell
    ],
)
def test_image_platform_is_matched_against_the_machine(
    image: str, machine: str, fits: bool, tmp_path: Path
) -> None:
    found = describe_platform_mismatch({"Os": "linux", "Architecture": image}, ("linux", machine), tmp_path)
    assert (found == "") is fits


def test_binfmt_emulator_counts_only_while_enabled(tmp_path: Path) -> None:
    image, machine = {"Os": "linux", "Architecture": "arm64"}, ("linux", "amd64")
    entry = tmp_path / "qemu-aarch64"
    entry.write_text(QEMU.format(magic=ARM64))
    assert describe_platform_mismatch(image, machine, tmp_path) == ""
    assert "made for linux/riscv64" in describe_platform_mismatch(
        image | {"Architecture": "riscv64"}, machine, tmp_path
    )
    entry.write_text(QEMU.format(magic=ARM64).replace("enabled", "disabled"))
    assert (
        describe_platform_mismatch(image, machine, tmp_path)
        == "it is made for linux/arm64, and this machine is linux/amd64"
    )
    assert (
        describe_platform_mismatch(image, machine, None) == ""
    )  # an engine elsewhere: its kernel is not to be seen
    assert describe_platform_mismatch(image | {"Os": "windows"}, machine, None) != ""
