"""What is written down of a command says all of it, on one line, and steers no terminal."""

import shlex

from hypothesis import given
from hypothesis import strategies as st

from deployments.exec.rules import SshCommand, describe_session_end, format_command_line
from deployments.worker_interfaces import ExecCommand
from workers.executors.rules import MARK, build_terminal_argv, build_terminal_variables

WORDS = st.lists(st.text(max_size=40), min_size=1, max_size=8)


@given(WORDS, st.integers(2, 400))
def test_formatted_command_is_one_printable_line_within_the_limit(words: list[str], limit: int) -> None:
    text = format_command_line(words, limit)
    assert len(text) <= limit
    assert text.isprintable()


@given(
    st.lists(st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=20), min_size=1, max_size=5)
)
def test_formatted_command_splits_back_into_its_arguments(words: list[str]) -> None:
    assert shlex.split(format_command_line(words, 10_000)) == words


def test_control_characters_in_a_command_are_shown_escaped() -> None:
    assert format_command_line(["sh", "-c", "true\nrm -rf /\x1b[2K"]) == r"sh -c 'true\nrm -rf /\x1b[2K'"
    assert format_command_line([]) == "(shell)"


def test_session_end_is_described_with_exit_code_and_duration() -> None:
    assert describe_session_end(0, "", 1.24) == "exit code 0 after 1.2 s"
    assert describe_session_end(None, "site_stopped", 75.4) == "no exit code, site stopped after 75 s"


def test_terminal_adds_default_variables_without_overriding_the_workloads() -> None:
    shell = ExecCommand(tty=True, term="vt100")
    assert build_terminal_variables(shell, [], "m") == {MARK: "m", "TERM": "vt100", "LANG": "C.UTF-8"}
    assert build_terminal_variables(shell, ["LC_ALL"], "m") == {MARK: "m", "TERM": "vt100"}
    assert build_terminal_variables(ExecCommand(), [], "m") == {MARK: "m"}
    assert build_terminal_argv(ExecCommand(argv=("ls", "-l"))) == ["ls", "-l"]
    assert "bash" in build_terminal_argv(shell)[-1]


@given(st.none() | st.text(), st.text(), st.dictionaries(st.sampled_from(["LANG", "LC_ALL"]), st.text()))
def test_ssh_command_survives_a_request(line: str | None, agent: str, variables: dict[str, str]) -> None:
    command = SshCommand(line, agent, variables)
    assert SshCommand.parse(command.argv) == command
    assert SshCommand.parse([*command.argv, "more"]) is None


def test_ssh_command_hides_only_locale_variables() -> None:
    assert format_command_line(SshCommand("ls", variables={"LANG": "C"}).argv) == "over ssh: ls"
    assert "BASH_ENV" in format_command_line(SshCommand("ls", variables={"BASH_ENV": "/x"}).argv)
