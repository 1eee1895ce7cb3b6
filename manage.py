#!/usr/bin/env python
"""Django's command line. `dmsweb.setup` has the commands that differ from Django's own."""

import os
import sys
import tempfile
from importlib import import_module

if __name__ == "__main__":
    if sys.version_info < (3, 15):  # noqa: UP036 - the environment of an earlier release cannot read the code
        sys.exit("dmsweb needs Python 3.15 or newer: create the virtual environment anew with it")
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    try:
        from django.core.management import execute_from_command_line
    except ImportError:
        sys.exit(
            "Django is not installed: activate the virtual environment, and pip install -r requirements.txt"
        )
    import_module("dmsweb")  # an installed package adds its other rooms to the path
    from capabilities.rules.refusal import Refusal

    if sys.argv[1:2] == ["test"]:
        # Even loading the settings writes to the home.
        home = tempfile.TemporaryDirectory(prefix="dms-manage-")
        os.environ["DMS_HOME"] = home.name
    try:
        execute_from_command_line(sys.argv)
    except Refusal as refusal:
        sys.exit(refusal.detail_with_hint)
