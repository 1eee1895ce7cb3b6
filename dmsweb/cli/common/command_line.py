"""Tells the words of a verb from those of the command that it runs, as in `run --rm IMAGE ls -l`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import click

from dmsweb.cli.common.session import Verb

MARK = "--"


@dataclass(slots=True)
class Split:
    """A command line in its parts. `options` has the verb's options with their values, in their order.

    `marked` says that `--` ended the verb's own words, and `unknown` that the verb lacks one of the options.
    """

    options: list[str] = field(default_factory=list)
    names: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    values: dict[str, str] = field(default_factory=dict)
    marked: bool = False
    unknown: bool = False


class WithCommand(Verb):
    """A verb that runs a command. It leaves the words of that command unparsed, in `split_of(ctx).command`."""

    def names_taken(self, so_far: Split) -> int:
        """Return how many words that are no options stand before the command."""
        return 1

    def respelt(self, so_far: Split, rest: Sequence[str]) -> list[str]:
        """Return the words that stand for the option `rest[0]`."""
        return [rest[0]]

    def split(self, ctx: click.Context, args: Sequence[str], names: int | None = None) -> Split:
        """Return the parts of `args`. The command begins after `--`, or at the first word that is none of the verb's.

        `names` replaces `names_taken`.
        """
        valued = {
            spelling: not (option.is_flag or option.count)
            for option in self.get_params(ctx)
            if isinstance(option, click.Option)
            for spelling in (*option.opts, *option.secondary_opts)
        }
        found, rest = Split(), list(args)
        while rest and rest[0] != MARK:
            if rest[0].startswith("-") and rest[0] != "-":
                rest[:1] = self.respelt(found, rest)
                _take_option(found, rest, valued)
            elif len(found.names) < (self.names_taken(found) if names is None else names):
                found.names.append(rest.pop(0))
            else:
                break
        found.marked = rest[:1] == [MARK]
        found.command = rest[1:] if found.marked else rest
        return found

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse only the verb's own words."""
        ctx.meta[__name__] = found = self.split(ctx, args)
        # The names come first, so that an option that lacks its value does not take one of them.
        return super().parse_args(ctx, [*found.names, *found.options])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Add the command to the usage line."""
        return [*super().collect_usage_pieces(ctx), "[--] [CMD...]"]


def _take_option(found: Split, rest: list[str], valued: Mapping[str, bool]) -> None:
    """Move an option from `rest` to `found`, with its value. Letters such as -dp are several options."""
    word = rest.pop(0)
    found.options.append(word)
    if word.startswith(MARK):
        name, equals, value = word.partition("=")
        options = [(name, value if equals else None)]
    else:
        options = [(f"-{letter}", word[at:] or None) for at, letter in enumerate(word[1:], 2)]
    for name, joined in options:
        found.unknown |= name not in valued
        if valued.get(name):
            if joined is None and rest:
                found.options.append(joined := rest.pop(0))
            found.values[name] = joined or ""
            return


def split_of(ctx: click.Context) -> Split:
    """Return the parts of the command line of the running verb."""
    found: Split = ctx.meta[__name__]
    return found


def verb_named(name: str) -> click.Command:
    """Return another verb of the command line."""
    root = click.get_current_context().find_root()
    assert isinstance(root.command, click.Group)
    command = root.command.get_command(root, name)
    assert command is not None
    return command


def invoke(name: str, args: Sequence[str]) -> None:
    """Run another verb with these words, in the session of the running one."""
    command = verb_named(name)
    with command.make_context(name, list(args), parent=click.get_current_context().find_root()) as ctx:
        command.invoke(ctx)
