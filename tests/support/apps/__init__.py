"""The real programs of the templates, in images that are laid out like those of their makers.

The tests pull none of the templates' images. They install each program into a substitute with the same user, working
directory, entrypoint and variables, so its release can differ from that in the real image. An update changes the image,
but not the program's release. Of templates whose programs take minutes to install, only the ensemble is checked.

All checkouts share `~/.cache/dms-test-programs` and the images `dms-test/*`. Delete both after you change how they are
built.
"""

import pytest

pytest.register_assert_rewrite("tests.support.apps.uses")
