"""Compose's own print of a project, merged and in its long form, gives the same ensemble as the project's files."""

import shutil
from pathlib import Path

import pytest

from bench.compose.config import Verdict, compared, printed
from bench.compose.go_cases import Case, cases
from tests.support.require import ROOT, require

CASES = ROOT / "tests" / "e2e" / "judge" / "cases"


@pytest.mark.parametrize("case", sorted(one.name for one in CASES.iterdir()))
def test_comparison_cases_are_parsed_as_docker_compose_parses_them(case: str, tmp_path: Path) -> None:
    folder = shutil.copytree(CASES / case, tmp_path / case, symlinks=True)
    (folder / "token").touch()  # a secret's file, which `before.sh` makes as root
    files = [file for name in ("compose.yaml", "compose.override.yaml") if (file := folder / name).exists()]
    outcome = compared(files, printed(str(require("compose_5")), files))
    assert outcome.verdict == Verdict.SAME, "\n".join(outcome.reasons)


@pytest.mark.parametrize(
    ("ours", "theirs", "verdict"),
    [
        ("stop_grace_period: 60s", "stop_grace_period: 1m0s", Verdict.SAME),
        ("user: a", "user: b", Verdict.SILENT),
        ("command: [a, b]", "command: [b, a]", Verdict.SILENT),
        ("user: a", "user: a, mem_swappiness: 1", Verdict.SILENT),
        ("environment: {A: 022}", "environment: {A: '18'}", Verdict.ANNOUNCED),
        ("usr: a", "user: a", Verdict.REFUSED),
    ],
)
def test_comparison_with_compose_detects_differences(
    ours: str, theirs: str, verdict: Verdict, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text(f"services: {{web: {{image: a, {ours}}}}}")
    assert compared([file], f"services: {{web: {{image: a, {theirs}}}}}").verdict == verdict


def test_cases_are_extracted_from_go_tests_except_stress_tests(tmp_path: Path) -> None:
    (tmp_path / "override").mkdir()
    (tmp_path / "override" / "merge_test.go").write_text(
        "func TestOne(t) {\n f(`services: a`, `services: b`, `services: a`, `no file`)\n}\n"
        "func TestAliasNodePreservation(t) {\n f(`services: c`)\n}\n"
    )
    assert cases(tmp_path) == [
        Case("TestOne/1", ("services: a",)),
        Case("TestOne/2", ("services: b",)),
        Case("TestOne/1+2", ("services: a", "services: b")),
    ]
