"""The options of arrays are checked before the site is asked."""

from pathlib import Path

import pytest

from dmsweb.cli.main import run


@pytest.mark.parametrize(
    ("options", "fault"),
    [
        ("--array 9-1", "the range 9-1 has no index"),
        ("--retries 2", "need --array, --array-file or --grid"),
        ("--array 1 --results a:b", "each task has a folder"),
        ("--array 1 --detach --into x", "excludes --into"),
        ("--array 1 --tty", "excludes --service and --tty"),
        ("--array-file absent", "No such file"),
        ("--array-file latin", "line 2: byte 0xe4 is not UTF-8"),
        ("--array-file long", "more than 512 KiB"),
        ("--array-file empty", "no line with text"),
    ],
)
def test_invalid_array_option_is_refused_with_the_reason(
    options: str,
    fault: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, data in {"latin": b"a\n\xe4\n", "long": b"a\n" * 300_000, "empty": b""}.items():
        Path(name).write_bytes(data)
    assert run(["run", "--home", str(tmp_path), *options.split(), "image"]) != 0
    assert fault in capsys.readouterr().err
