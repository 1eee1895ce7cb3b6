"""Lints JavaScript with Biome, and checks the format of templates with djangofmt.

Both skip the files that are listed in frontend_exemptions.txt.
"""

import argparse
import json
import platform
import subprocess
import sys
from functools import cache
from pathlib import Path

from capabilities.rules.product import ROOT
from dmsweb.launch.assets import fetch_libraries

EXEMPTIONS = Path(__file__).with_name("frontend_exemptions.txt")
NPM_LOCK = ROOT / "package-lock.json"
TEMPLATES = ROOT / "templates"
SCRIPTS = ROOT / "static" / "dms"


@cache
def read_exemptions() -> frozenset[Path]:
    """Return the paths of the files that are not checked."""
    lines = EXEMPTIONS.read_text(encoding="utf-8").splitlines()
    return frozenset(ROOT / line for line in lines if line and not line.startswith("#"))


def list_checked_files(folder: Path, pattern: str) -> list[Path]:
    """Return the matching files below the folder that are not exempt."""
    return sorted(set(folder.rglob(pattern)) - read_exemptions())


def install_biome() -> Path:
    """Return the locked version of Biome's executable, which the first call downloads.

    It goes into the virtual environment, because a site replaces the checkout's node_modules with its own libraries.
    """
    processor = "arm64" if platform.machine() in ("aarch64", "arm64") else "x64"
    package = f"@biomejs/cli-{sys.platform}-{processor}"
    version = json.loads(NPM_LOCK.read_bytes())["packages"][f"node_modules/{package}"]["version"]
    executable = Path(sys.prefix, f"biome-{version}", "biome")
    if not executable.exists():
        fetch_libraries(NPM_LOCK, executable.parent, [f"{package}/biome"])
        download = executable.parent / "node_modules" / package / "biome"
        download.chmod(0o755)
        download.replace(executable)
    return executable


def lint_scripts(scripts: list[Path], *, fix: bool = False) -> bool:
    """Print the problems of the scripts, and return whether there are none."""
    options = ["--write"] if fix else []
    return _run_on_files([install_biome(), "lint", "--error-on-warnings", *options], scripts)


def format_templates(templates: list[Path], *, fix: bool = False) -> bool:
    """Return whether the templates are formatted. Only `fix` changes them."""
    options = [] if fix else ["--check"]
    return _run_on_files([Path(sys.prefix, "bin", "djangofmt"), *options], templates)


def _run_on_files(command: list[str | Path], files: list[Path]) -> bool:
    if not files:
        return True  # without arguments, both tools would read the whole checkout
    return subprocess.run([*command, *files], cwd=ROOT, check=False).returncode == 0


def main() -> None:
    """Run both tools, and exit with an error if one has found a problem."""
    parser = argparse.ArgumentParser(prog="python -m devtools.frontend", description=__doc__)
    parser.add_argument(
        "--fix", action="store_true", help="format the templates, and apply Biome's safe fixes"
    )
    fix = parser.parse_args().fix
    scripts_pass = lint_scripts(list_checked_files(SCRIPTS, "*.js"), fix=fix)
    templates_pass = format_templates(list_checked_files(TEMPLATES, "*.html"), fix=fix)
    if not (scripts_pass and templates_pass):
        sys.exit("Fix the problems above. `python -m devtools.frontend --fix` corrects the format.")


if __name__ == "__main__":
    main()
