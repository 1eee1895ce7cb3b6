"""The folder of the site's own templates. With a storage, the one in the home is a copy."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

from django.conf import settings

from capabilities.people.guest_scope import is_guest_asking
from capabilities.rules.refusal import Refusal
from deployments.app_templates.library import BUILT_IN_FOLDER, SITE_TEMPLATES_FOLDER
from deployments.worker_interfaces import WORKER_INTERFACES

logger = logging.getLogger(__name__)


def fetch_template_folder() -> Path:
    """Return the folder for reading. While the storage is away, pages offer the templates that the home has."""
    if is_guest_asking():
        return BUILT_IN_FOLDER  # the site's own templates are for its people
    try:
        if WORKER_INTERFACES.templates:
            WORKER_INTERFACES.templates.fetch()
    except Refusal as refusal:
        logger.warning("fetching the templates: %s", refusal.detail)
    folder: Path = settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER)
    return folder


@contextmanager
def edit_template_folder() -> Iterator[Path]:
    """Give the folder for a change. Raise Refusal if the site's storage does not take it."""
    with WORKER_INTERFACES.templates.changing() if WORKER_INTERFACES.templates else nullcontext():
        yield settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER)
