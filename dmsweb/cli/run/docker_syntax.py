"""The ways of `docker run` that `run` reads: -it, a command without `--`, and sizes such as 512m."""

import re
from collections.abc import Sequence

import click

from capabilities.rules.units import format_exact_size, parse_binary_size
from dmsweb.cli.common.command_line import PassthroughCommand, SplitArguments
from dmsweb.client.scripts.command import is_script_form
from node.machines.rules.executors import get_abilities

_LETTERS = re.compile(r"-[dit]+")


class RunCommand(PassthroughCommand):
    """The verb `run`, whose -t is the deadline, except beside -i."""

    def count_positionals(self, so_far: SplitArguments) -> int:
        """Return 0 for a service or a sandbox, which have no image."""
        executor = so_far.values.get("--executor")
        has_image = not executor or get_abilities(executor).uses_container_images
        return 1 if has_image and not so_far.values.get("--service") else 0

    def begins_command(self, so_far: SplitArguments, rest: Sequence[str]) -> bool:
        """Say whether a script stands in place of the image. The options after it are its own."""
        has_upload = "--upload" in so_far.values and "--image" not in so_far.values
        return not so_far.names and (
            "--project" in so_far.options or is_script_form(rest, has_upload=has_upload)
        )

    def translate_option(self, so_far: SplitArguments, rest: Sequence[str]) -> list[str]:
        """Write the t of -it as --tty. A -t that stands apart from -i is the deadline if a number follows."""
        word, following = rest[0], "".join(rest[1:2])
        if not (_LETTERS.fullmatch(word) and "t" in word):
            return [word]
        beside = {"-i", "--interactive"} & {*so_far.options, following}
        if "i" in word or (beside and not re.match(r"\.?[0-9]", following)):
            return ["--tty" if letter == "t" else f"-{letter}" for letter in word[1:]]
        return [word]


class DockerSize(click.ParamType[str]):
    """A size as Docker takes it: a bare number is bytes, and k, m, g and t count in 1024."""

    name = "size"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the size as an ensemble writes it."""
        size = parse_binary_size(str(value))
        if size is None:
            self.fail(f"{value!r} is not a size such as 512m or 2g", param, ctx)
        return format_exact_size(size)
