"""The type of the option `--gpu`."""

import click

from deployments.ensemble.text.shorthand import ShorthandError, format_gpus, parse_gpus


class GpuShorthand(click.ParamType[str]):
    """GPUs such as `2`, `24GB` or `A100:2`."""

    name = "gpus"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the checked text."""
        try:
            return format_gpus(parse_gpus(str(value)))
        except ShorthandError as error:
            self.fail(str(error), param, ctx)
