"""The real programs of the templates, in images that are laid out like those of their makers."""

import pytest

pytest.register_assert_rewrite("tests.support.apps.uses")
