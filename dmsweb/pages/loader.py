"""Templates name the command as people call it here: `./dms` in a checkout, `dms` where the package is installed."""

from django.template.base import Origin
from django.template.loaders import filesystem

from capabilities.rules.product import DMS


class Loader(filesystem.Loader):
    """Loads the site's templates."""

    def get_contents(self, origin: Origin) -> str:
        """Return a template's text with the command's name."""
        return super().get_contents(origin).replace("./dms", DMS)
