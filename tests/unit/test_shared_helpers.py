"""Tests share code through tests/support, and never import it from each other."""

import re

from tests.support.require import ROOT

IMPORT_STATEMENT = re.compile(
    r"^ *(?:from (?:tests\b|\.)\S* import (?:\([^)]*|.*)|import tests\b.*)", re.MULTILINE
)
TEST_MODULE_OR_CONFTEST = re.compile(r"\b(?:test_\w+|conftest)\b")


def test_no_file_imports_from_a_test_module_or_a_conftest():
    imports = {
        (str(path.relative_to(ROOT)), module)
        for folder in ("tests", "bench", "devtools")
        for path in (ROOT / folder).rglob("*.py")
        for statement in IMPORT_STATEMENT.findall(path.read_text(encoding="utf-8"))
        for module in TEST_MODULE_OR_CONFTEST.findall(statement)
    }
    assert imports == set()
