"""The groups that load their verbs from the table: the command line itself, and its nouns.

A verb's module is imported only when the verb runs, so that `--help` and each verb start fast.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

import click

from dmsweb.cli.common.session import HELP_OPTIONS, Verbs, verbs
from dmsweb.cli.help.table import NOUNS, SIDEBAR, TAUGHT, VERBS, Noun

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


def _loaded(place: str) -> click.Command:
    module, _, attribute = place.partition(":")
    command = getattr(importlib.import_module(f"dmsweb.cli.{module}"), attribute)
    assert isinstance(command, click.Command)
    return command


class NounGroup(Verbs):
    """A noun with its verbs. Without a verb it lists what it has."""

    @property
    def noun(self) -> Noun:
        """Its row in the table."""
        return NOUNS[self.name or ""]

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return its verbs, the default first."""
        own = self._own().list_commands(ctx)
        return list(dict.fromkeys([self.noun.default, *own, *self.noun.verbs.split()]))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the verb with this name, or None."""
        if cmd_name in self.noun.verbs.split():
            return _loaded(VERBS[cmd_name])
        if self.noun.listing and cmd_name in (self.noun.default, "ls"):
            return _loaded(self.noun.listing)
        return self._own().get_command(ctx, cmd_name)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Give options that stand alone to the default verb."""
        named = {*self.list_commands(ctx), *HELP_OPTIONS}.intersection(args)
        if not named and not ctx.resilient_parsing and "".join(args[:1])[:1] in ("", "-"):
            args = [self.noun.default, *args]
        return super().parse_args(ctx, args)

    def _own(self) -> click.Group:
        group = _loaded(VERBS[self.noun.own]) if self.noun.own else click.Group()
        assert isinstance(group, click.Group)
        return group


class LazyGroup(Verbs):
    """The command line itself."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return all verbs and nouns."""
        return [*VERBS, *NOUNS]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command, or None if no command has that name."""
        if cmd_name in NOUNS:
            return verbs(cmd_name, help=NOUNS[cmd_name].about, cls=NounGroup)
        return _loaded(VERBS[cmd_name]) if cmd_name in VERBS else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command. Docker has its verbs also behind the word `container`."""
        if args[:1] == ["container"] and args[1:]:
            args = ["ps" if args[1] in ("ls", "list") else args[1], *args[2:]]
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a verb from the table; click would import every module. The taught ones suffice to begin."""
        from click.shell_completion import CompletionItem

        texts = {name: noun.about for name, noun in NOUNS.items()}
        texts |= {name: text for section in TAUGHT.values() for name, text in section.items()}
        names = self.list_commands(ctx) if incomplete else dict.fromkeys([*texts, *SIDEBAR.split()])
        found = [CompletionItem(name, help=texts.get(name)) for name in names if name.startswith(incomplete)]
        return found + click.Command.shell_complete(self, ctx, incomplete)
