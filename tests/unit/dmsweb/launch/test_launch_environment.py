"""Where a checkout lies, and under which locale somebody works, is nobody's fault: it starts."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.launch.environment import format_pth_line


@pytest.mark.parametrize("locale", ["C", "C.UTF-8", "POSIX"])
def test_checkout_with_a_non_ascii_path_is_found_under_any_locale(tmp_path: Path, locale: str) -> None:
    checkout = tmp_path / "Zoë's \u6587\u4ef6"
    checkout.mkdir()
    (checkout / "found_there.py").write_text("print('found')\n")
    folder = tmp_path / "environment"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(folder)], check=True, timeout=120)
    (site,) = folder.glob("lib/python*/site-packages")
    (site / "dmsweb.pth").write_text(format_pth_line(checkout))
    done = subprocess.run(
        [folder / "bin" / "python", "-P", "-c", "import found_there"],
        env={"PATH": os.environ["PATH"], "LC_ALL": locale},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (done.stdout, done.stderr) == ("found\n", "")
