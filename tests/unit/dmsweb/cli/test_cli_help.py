"""The help fits one screen, leads to every command, and begins with examples that parse."""

import shlex

import click
import pytest

from dmsweb.cli.costs.contract import _build_proposal
from dmsweb.cli.help.table import ALIASES, FEATURED_COMMANDS, NOUNS, SIDEBAR
from dmsweb.cli.help.table import COMMANDS as VERBS
from dmsweb.cli.help.text import (
    group_command_options,
    group_commands_by_chapter,
    iter_subcommand_contexts,
    list_command_examples,
    load_help_entries,
)
from dmsweb.cli.main import cli, run
from dmsweb.pages.navigation import SECTIONS

pytestmark = pytest.mark.ci

ROOT = click.Context(cli, info_name="dms")


def all_below(ctx):
    for one in iter_subcommand_contexts(ctx):
        yield one
        yield from all_below(one)


COMMANDS = {ctx.command_path: ctx for ctx in all_below(ROOT)}


def test_the_first_screen_has_at_most_thirty_lines_of_eighty_columns(capsys):
    assert run(["-h"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 30
    assert max(map(len, lines)) <= 80


@pytest.mark.parametrize("words", [[], ["machines"]])
def test_help_leads_a_laptop_to_join(capsys, words):
    assert run([*words, "-h"]) == 0
    assert "dms machines join LINK" in capsys.readouterr().out


def test_each_sidebar_entry_has_a_command():
    words = {page.title.lower() for pages in SECTIONS.values() for page in pages}
    assert words - {"home", "settings", "admin panel"} <= {*NOUNS, *VERBS}
    assert {*SIDEBAR.split(), *FEATURED_COMMANDS["Get machines"]} >= set(NOUNS)


def test_each_command_is_listed_under_a_group_or_as_an_alias(capsys):
    listed = {ctx.info_name for contexts in group_commands_by_chapter(ROOT).values() for ctx in contexts}
    assert set(VERBS) - listed - set(ALIASES) == set()
    assert run(["help", "--all"]) == 0
    assert "deployments rollback" in capsys.readouterr().out


def test_every_help_begins_with_two_examples(capsys):
    for path in COMMANDS:
        assert run([*path.split()[1:], "-h"]) == 0
        title, *examples = capsys.readouterr().out.splitlines()[:3]
        assert (title, [one.startswith(f"  {path}") for one in examples]) == ("Examples:", [True, True]), path


def parse(words):
    """Let click read a command line down to its last verb. Raises UsageError."""
    ctx = ROOT
    while isinstance(group := ctx.command, click.Group):
        names = group.list_commands(ctx)
        at = next((at for at, word in enumerate(words) if word in names), None)
        name, words = (names[0], words) if at is None else (words[at], words[at + 1 :])
        ctx = group.get_command(ctx, name).make_context(name, list(words), parent=ctx)


def test_every_help_example_parses(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in (
        "token.json",
        "context.json",
        "key.pem",
        "org.key",
        "contract.json",
        "statement.json",
        "backups.key",
        "site.tar",
    ):
        (tmp_path / name).write_text("{}")
    wrong = []
    for line in sorted({line for ctx in COMMANDS.values() for line in list_command_examples(ctx)}):
        try:
            parse(shlex.split(line)[1:])
        except click.UsageError as error:
            wrong.append(f"{line}: {error.format_message()}")
    assert not wrong, "\n".join(wrong)


def test_no_entry_has_more_examples_than_the_help_shows():
    assert [key for key, lines in load_help_entries().examples.items() if len(lines) > 2] == []


def test_contract_example_includes_all_required_terms():
    command = COMMANDS["dms contract new"].command
    given = command.make_context("new", shlex.split(load_help_entries().examples["contract new"][0])).params
    assert _build_proposal(given).to_request()


def test_help_of_run_begins_with_ten_options_for_a_training():
    title, rows = next(iter(group_command_options(COMMANDS["dms run"]).items()))
    assert (title, len(rows), rows[0][0]) == ("For a training", 10, "--gpu GPUS")


def test_long_option_lists_are_fully_grouped():
    for path, ctx in COMMANDS.items():
        groups = group_command_options(ctx)
        assert len(groups.get("Options", ())) <= (0 if len(groups) > 1 else 12), path
    assert all(
        f"dms {key}" in COMMANDS for key in (*load_help_entries().groups, *load_help_entries().examples)
    )


@pytest.mark.parametrize("noun", sorted(set(NOUNS) - {"site", "people", "activity"}))
def test_command_group_without_a_subcommand_runs_its_list_command(noun, tmp_path, capsys):
    assert run([noun, "--home", str(tmp_path)]) == 1
    assert "no site runs" in capsys.readouterr().err
