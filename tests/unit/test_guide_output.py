"""The guide's test records what commands print, and notices when a page shows something else."""

from pathlib import Path

import pytest

from tests.support.guide import Command, SavedFile, clean_output, list_stale_lines, parse_steps, write_outputs

PAGE = """\
```yaml
# a.yaml
```

```sh
first
second \\
--wait
```

```text
```

```sh
third
```

Prose.

```sh
fourth
```

```text
old
```
"""
TABLE = "id        state    size   age\n3fa9c1d2  Running  512 B  9 s\n"


def test_recording_replaces_only_the_output_blocks(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(PAGE)
    write_outputs(page, [TABLE, "new\n"])
    assert list(parse_steps(page)) == [
        SavedFile("a.yaml", "# a.yaml\n"),
        Command("first"),
        Command("second --wait", TABLE),
        Command("third"),
        Command("fourth", "new\n"),
    ]
    write_outputs(page, ["", "old\n"])
    assert page.read_text() == PAGE


def test_recorded_output_has_no_secret_local_path_or_progress() -> None:
    output = "saved /srv/x/a  \n  after 10 s: starting\nhttp://localhost/invited/a-B_9/\n"
    assert clean_output(output, {"/srv/x": "~"}) == "saved ~/a\nhttp://localhost/invited/SECRET/\n"


@pytest.mark.parametrize(
    ("shown", "real"),
    [
        (TABLE, "a note\nid state size age\nabcdefab Running 1.5 KiB 2 min\n"),
        ("Sat Jan  2 03:00:00 CET 2027", "Mon Jul 12 03:00:00 CEST 2027"),
    ],
)
def test_different_ids_times_sizes_and_extra_lines_do_not_make_output_stale(shown: str, real: str) -> None:
    assert list_stale_lines(shown, real) == []


@pytest.mark.parametrize(
    ("old", "new", "row"), [("state", "status", 0), ("Running", "Failed", 1), ("9 s", "", 1)]
)
def test_a_changed_word_or_missing_value_is_stale(old: str, new: str, row: int) -> None:
    assert list_stale_lines(TABLE, TABLE.replace(old, new)) == [TABLE.splitlines()[row]]
