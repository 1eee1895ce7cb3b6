"""Tells the words of a verb from those of the command that it runs, as in `run --rm IMAGE ls -l`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import click

from dmsweb.cli.common.session import DmsCommand

END_OF_OPTIONS = "--"


@dataclass(slots=True)
class SplitArguments:
    """A command line in its parts. `options` has the verb's options with their values, in their order.

    `marked` says that `--` ended the verb's own words, and `unknown` that the verb lacks one of the options.
    """

    options: list[str] = field(default_factory=list)
    names: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    values: dict[str, str] = field(default_factory=dict)
    marked: bool = False
    unknown: bool = False


class PassthroughCommand(DmsCommand):
    """A verb that runs a command. It leaves the words of that command unparsed, in `split_of(ctx).command`."""

    def count_positionals(self, so_far: SplitArguments) -> int:
        """Return how many words that are no options stand before the command."""
        return 1

    def begins_command(self, so_far: SplitArguments, rest: Sequence[str]) -> bool:
        """Say whether the command begins at `rest[0]`, although a name could stand there."""
        return False

    def translate_option(self, so_far: SplitArguments, rest: Sequence[str]) -> list[str]:
        """Return the words that stand for the option `rest[0]`."""
        return [rest[0]]

    def split(self, ctx: click.Context, args: Sequence[str], names: int | None = None) -> SplitArguments:
        """Return the parts of `args`. The command begins after `--`, or at the first word that is none of the verb's.

        `names` replaces `count_positionals`.
        """
        takes_value = {
            spelling: not (option.is_flag or option.count)
            for option in self.get_params(ctx)
            if isinstance(option, click.Option)
            for spelling in (*option.opts, *option.secondary_opts)
        }
        arguments, rest = SplitArguments(), list(args)
        while rest and rest[0] != END_OF_OPTIONS:
            if rest[0].startswith("-") and rest[0] != "-":
                rest[:1] = self.translate_option(arguments, rest)
                _take_option(arguments, rest, takes_value)
            elif self.begins_command(arguments, rest):
                break
            elif len(arguments.names) < (self.count_positionals(arguments) if names is None else names):
                arguments.names.append(rest.pop(0))
            else:
                break
        arguments.marked = rest[:1] == [END_OF_OPTIONS]
        arguments.command = rest[1:] if arguments.marked else rest
        return arguments

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse only the verb's own words."""
        ctx.meta[__name__] = arguments = self.split(ctx, args)
        # The names come first, so that an option that lacks its value does not take one of them.
        return super().parse_args(ctx, [*arguments.names, *arguments.options])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Add the command to the usage line."""
        return [*super().collect_usage_pieces(ctx), "[--] [CMD...]"]


def _take_option(arguments: SplitArguments, rest: list[str], valued: Mapping[str, bool]) -> None:
    """Move an option from `rest` to `arguments`, with its value. Letters such as -dp are several options."""
    word = rest.pop(0)
    arguments.options.append(word)
    if word.startswith(END_OF_OPTIONS):
        name, equals, value = word.partition("=")
        options = [(name, value if equals else None)]
    else:
        options = [(f"-{letter}", word[at:] or None) for at, letter in enumerate(word[1:], 2)]
    for name, joined in options:
        arguments.unknown |= name not in valued
        if valued.get(name):
            if joined is None and rest:
                arguments.options.append(joined := rest.pop(0))
            arguments.values[name] = joined or ""
            return


def get_split_arguments(ctx: click.Context) -> SplitArguments:
    """Return the parts of the command line of the running verb."""
    arguments: SplitArguments = ctx.meta[__name__]
    return arguments


def get_root_command(name: str) -> click.Command:
    """Return another verb of the command line."""
    root = click.get_current_context().find_root()
    assert isinstance(root.command, click.Group)
    command = root.command.get_command(root, name)
    assert command is not None
    return command


def invoke_command(name: str, args: Sequence[str]) -> None:
    """Run another verb with these words, in the session of the running one."""
    command = get_root_command(name)
    with command.make_context(name, list(args), parent=click.get_current_context().find_root()) as ctx:
        command.invoke(ctx)
