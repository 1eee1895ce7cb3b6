"""The groups that load their verbs from the table: the command line itself, and its nouns.

A verb's module is imported only when the verb runs, so that `--help` and each verb start fast.
"""

import importlib

import click
lazy from click.shell_completion import CompletionItem

from capabilities.rules.product import CLIENT_ONLY
from dmsweb.cli.common.server_only import MissingServerCommand
from dmsweb.cli.common.session import HELP_OPTIONS, DmsGroup, create_command_group
from dmsweb.cli.help.table import COMMANDS, FEATURED_COMMANDS, NOUNS, SERVER_COMMANDS, SIDEBAR, Noun


def _import_command(import_path: str) -> click.Command:
    module, _, attribute = import_path.partition(":")
    command = getattr(importlib.import_module(f"dmsweb.cli.{module}"), attribute)
    assert isinstance(command, click.Command)
    return command


def _load_command(name: str) -> click.Command:
    if CLIENT_ONLY and name in SERVER_COMMANDS:
        return MissingServerCommand(name)
    return _import_command(COMMANDS[name])


class NounGroup(DmsGroup):
    """A noun with its verbs. Without a verb it lists what it has."""

    @property
    def noun(self) -> Noun:
        """Its row in the table."""
        return NOUNS[self.name or ""]

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return its verbs, the default first."""
        own = self._load_own_group().list_commands(ctx)
        return list(dict.fromkeys([self.noun.default, *own, *self.noun.verbs.split()]))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the verb with this name, or None."""
        if cmd_name in self.noun.verbs.split():
            return _load_command(cmd_name)
        if self.noun.listing and cmd_name in (self.noun.default, "ls"):
            return _import_command(self.noun.listing)
        return self._load_own_group().get_command(ctx, cmd_name)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Give options that stand alone to the default verb."""
        recognized = {*self.list_commands(ctx), *HELP_OPTIONS}.intersection(args)
        if not recognized and not ctx.resilient_parsing and "".join(args[:1])[:1] in ("", "-"):
            args = [self.noun.default, *args]
        return super().parse_args(ctx, args)

    def _load_own_group(self) -> click.Group:
        group = _import_command(self.noun.own) if self.noun.own else click.Group()
        assert isinstance(group, click.Group)
        return group


class LazyGroup(DmsGroup):
    """The command line itself."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return all verbs and nouns."""
        return [*COMMANDS, *NOUNS]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command, or None if no command has that name."""
        if cmd_name in NOUNS:
            return create_command_group(cmd_name, help=NOUNS[cmd_name].about, cls=NounGroup)
        return _load_command(cmd_name) if cmd_name in COMMANDS else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command. Docker has its verbs also behind the word `container`."""
        if args[:1] == ["container"] and args[1:]:
            args = ["ps" if args[1] in ("ls", "list") else args[1], *args[2:]]
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a verb from the table; click would import every module. The taught ones suffice to begin."""
        texts = {name: noun.about for name, noun in NOUNS.items()}
        texts |= {name: text for section in FEATURED_COMMANDS.values() for name, text in section.items()}
        names = self.list_commands(ctx) if incomplete else dict.fromkeys([*texts, *SIDEBAR.split()])
        completions = [
            CompletionItem(name, help=texts.get(name)) for name in names if name.startswith(incomplete)
        ]
        return completions + click.Command.shell_complete(self, ctx, incomplete)
