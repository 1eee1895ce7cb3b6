"""`--secret` finds its value in the shell or in the project's `.env`, and never repeats a value in an error."""

from pathlib import Path

import pytest

from dmsweb.client.errors import InvalidArgument
from dmsweb.client.job_secrets import read_secret_values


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
        ("LAB_TOKEN", "LAB_TOKEN=hunter2$rest", "single quotes"),
        ("LAB_TOKEN", "\nhunter2 and more", "line 2"),
    ],
)
def test_missing_or_damaged_value_is_refused(tmp_path: Path, name: str, dotenv: str, message: str) -> None:
    (tmp_path / ".env").write_text(dotenv)
    with pytest.raises(InvalidArgument, match=message) as refusal:
        read_secret_values([name], tmp_path)
    assert "hunter2" not in refusal.value.detail
