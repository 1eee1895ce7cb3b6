"""`python -m bench.compose.agree CHECKOUT`: read the cases of compose-go's tests here and with Docker Compose."""

import argparse
import json
import re
import shutil
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path

import yaml

from bench.compose.config import Outcome, Refused, Verdict, compared, printed
from bench.compose.go_cases import Case, cases

TARGET = 0.97
_NO_IMAGE = re.compile(r'service "([^"]+)" has neither an image nor a build')
_UNDEFINED = re.compile(r'(?:undefined|unknown) (network|volume|secret|config|service) "?([\w.-]+)')
_FILLERS: dict[str, dict[str, str]] = {
    "service": {"image": "filler"},
    "secret": {"environment": "PATH"},
    "config": {"content": "filler"},
}


def judged(case: Case, checkout: Path, program: str) -> Outcome | None:
    """Return the outcome of a case, or None if Compose refuses it."""
    with tempfile.TemporaryDirectory(prefix="dms-agree-") as scratch:
        folder = Path(scratch).resolve() / "loader"
        shutil.copytree(checkout / "loader", folder, ignore=shutil.ignore_patterns("*.go"))
        files = [folder / f"case-{number}.yaml" for number in range(len(case.texts))]
        for file, text in zip(files, case.texts, strict=True):
            file.write_text(text, encoding="utf-8")
        files = files or [folder / case.file]
        config = _completed(program, files, folder / "filler.yaml")
        if config is None:
            return None
        _lay_dockerfiles(config, folder)
        return compared(files, config)


def _completed(program: str, files: list[Path], filler: Path) -> str | None:
    """Return the print of the files. Many tests leave out images and declarations: `filler` then joins the files."""
    missing: dict[str, dict[str, dict[str, str]]] = {}
    while True:
        try:
            config = printed(program, files)
            if yaml.safe_load(config).get("services"):
                return config
            kind, name = "service", "filler"
        except Refused as refusal:
            if match := _NO_IMAGE.search(str(refusal)):
                kind, name = "service", match[1]
            elif match := _UNDEFINED.search(str(refusal)):
                kind, name = match[1], match[2]
            else:
                return None
        if name in missing.setdefault(f"{kind}s", {}):
            return None
        missing[f"{kind}s"][name] = _FILLERS.get(kind, {})
        filler.write_text(json.dumps(missing), encoding="utf-8")
        if filler not in files:
            files.append(filler)


def _lay_dockerfiles(config: str, folder: Path) -> None:
    """Give each build its folder and its Dockerfile, without which its members would not be compared."""
    for service in yaml.safe_load(config)["services"].values():
        if build := service.get("build"):
            file = Path(build["context"], build.get("dockerfile", "Dockerfile"))
            if file.is_absolute() and file.resolve().is_relative_to(folder) and not file.exists():
                with suppress(FileExistsError, NotADirectoryError):  # one case names a file as its folder
                    file.parent.mkdir(parents=True, exist_ok=True)
                    file.write_text("FROM scratch\n", encoding="utf-8")


def main() -> int:
    """Print each case that is not the same, and the counts. Return 1 if too few agree or are announced."""
    parser = argparse.ArgumentParser(prog="bench.compose.agree", description=__doc__)
    parser.add_argument("checkout", type=Path, help="A checkout of compose-go.")
    usual = Path(sys.prefix, "conda-forge", "bin", "docker-compose")
    parser.add_argument("--compose", default=str(usual), help="The program of Docker Compose.")
    parser.add_argument("--only", default="", help="Only the cases whose name matches this pattern.")
    arguments = parser.parse_args()
    if not shutil.which(arguments.compose):
        parser.error(f"{arguments.compose} is no program; give the path of Docker Compose to --compose")
    chosen = [case for case in cases(arguments.checkout) if re.search(arguments.only, case.name)]
    if not chosen:
        parser.error(
            f"{arguments.checkout} has no such cases; give the folder that holds loader/ and override/"
        )
    counts: Counter[Verdict] = Counter()
    for case in chosen:
        if outcome := judged(case, arguments.checkout, str(shutil.which(arguments.compose))):
            counts[outcome.verdict] += 1
            if outcome.reasons:
                print(f"{case.name}: {outcome.verdict}", *outcome.reasons, sep="\n    ", flush=True)
    print(f"{len(chosen)} cases, of which Compose takes {counts.total()}")
    print(*(f"{counts[verdict]:5} {verdict}" for verdict in Verdict), sep="\n")
    return int(counts[Verdict.SAME] + counts[Verdict.ANNOUNCED] < TARGET * max(1, counts.total()))


if __name__ == "__main__":
    raise SystemExit(main())
