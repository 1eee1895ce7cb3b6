"""`--secret` finds its value in the shell or in the project's `.env`, and never repeats a value in an error."""

import os
import random
from pathlib import Path

import pytest
from dotenv import load_dotenv

from dmsweb.client.errors import InvalidArgument
from dmsweb.client.task_preparation import read_secret_values


def test_shell_comes_before_the_dotenv_of_the_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".env").write_text("FIRST=file\nexport SECOND='pa$sword'\nOTHER=$UNSET_ELSEWHERE\n")
    monkeypatch.setenv("FIRST", "shell")
    assert read_secret_values(["FIRST", "SECOND"], tmp_path) == {"FIRST": "shell", "SECOND": "pa$sword"}


@pytest.mark.parametrize(
    ("name", "dotenv", "message"),
    [
        ("LAB_TOKEN=hunter2", "", "only the name of a variable"),
        ("LAB_TOKEN", "LAB_TOKEN=", "no value in your shell or in"),
        ("LAB_TOKEN", "OTHER=hunter2", "no value in your shell or in"),
        ("LAB_TOKEN", "\nhunter2 and more", "line 2"),
    ],
)
def test_missing_or_damaged_value_is_refused(tmp_path: Path, name: str, dotenv: str, message: str) -> None:
    (tmp_path / ".env").write_text(dotenv)
    with pytest.raises(InvalidArgument, match=message) as refusal:
        read_secret_values([name], tmp_path)
    assert "hunter2" not in refusal.value.detail


def test_value_is_the_one_that_load_dotenv_gives_a_script(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(1)
    pieces = [
        "a",
        "$b",
        "$$",
        "${LAB_USER}",
        "${LAB_NONE:-c}",
        "\\n",
        "\\",
        " ",
        "#",
        " #",
        "=",
        "\n",
        "'",
        '"',
    ]
    for _ in range(300):
        quote = rng.choice(["", "'", '"'])
        value = quote + "".join(rng.choices(pieces, k=4)) + quote
        (tmp_path / ".env").write_text(f"LAB_USER=file\nno assignment\nexport LAB_TOKEN = {value}\n")
        monkeypatch.setattr(os, "environ", {"LAB_USER": "shell"})
        try:
            ours = read_secret_values(["LAB_TOKEN"], tmp_path)["LAB_TOKEN"]
        except InvalidArgument:
            ours = ""
        load_dotenv(tmp_path / ".env")
        assert ours == os.environ.get("LAB_TOKEN", ""), value
