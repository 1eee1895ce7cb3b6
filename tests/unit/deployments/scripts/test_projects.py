"""The dependency file and the Python of a project, a script's block, and Poetry's constraints."""

import re
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from poetry.core.constraints.version import Version, parse_constraint

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.scripts.dependencies import find_folder_dependencies
from deployments.scripts.images import choose_python_image
from deployments.scripts.poetry import format_specifier, list_poetry_requirements
from deployments.scripts.requirements import read_requirement_files
from deployments.scripts.script_block import find_script_block
from tests.support.examples import count_examples

WITH_PACKAGES = '[project]\ndependencies = ["six"]'
SEEDED = settings(max_examples=count_examples(500), deadline=None, derandomize=True)


@pytest.mark.parametrize(
    ("files", "chosen"),
    [
        ({"uv.lock": "x", "pylock.toml": "x", "pyproject.toml": WITH_PACKAGES}, "uv.lock"),
        ({"pylock.toml": "x", "pyproject.toml": WITH_PACKAGES}, "pylock.toml"),
        ({"pyproject.toml": WITH_PACKAGES, "requirements.txt": "x"}, "pyproject.toml"),
        (
            {"pyproject.toml": '[project]\ndynamic = ["dependencies"]', "requirements.txt": "x"},
            "pyproject.toml",
        ),
        (
            {"pyproject.toml": '[tool.poetry.dependencies]\nsix = "*"', "requirements.txt": "x"},
            "pyproject.toml",
        ),
        ({"pyproject.toml": "[tool.ruff]", "requirements.txt": "x"}, "requirements.txt"),
        ({"pyproject.toml": "[project]\ndependencies = []", "requirements.txt": "x"}, "requirements.txt"),
        ({"pyproject.toml": '[project]\nname = "lab"'}, "pyproject.toml"),
        ({"setup.py": "setup(name='lab')"}, "setup.py"),
        ({"pyproject.toml": "tool = 3", "setup.py": "# prepares the data"}, None),
    ],
)
def test_first_matching_file_names_the_packages(files, chosen):
    dependencies = find_folder_dependencies(lambda name: files.get(name, ""))
    assert (dependencies and dependencies.file) == chosen


def test_broken_pyproject_is_refused_with_its_line():
    with pytest.raises(Refusal, match=r"pyproject\.toml has no valid TOML: .*line 2"):
        find_folder_dependencies(lambda name: "[project]\nname = lab")


def test_requirement_files_that_include_each_other_are_read_once():
    files = {
        "requirements.txt": "-r a/one.txt\n--constraint=c.txt",
        "a/one.txt": "-r../requirements.txt",
        "c.txt": "",
    }
    assert read_requirement_files("requirements.txt", files.__getitem__) == files


@pytest.mark.parametrize(
    ("version_file", "requires_python", "tag"),
    [
        ("", "", "3.12"),
        ("", ">=3.8", "3.12"),
        ("", ">=3.13", "3.13"),
        ("", ">=3.9,<3.11", "3.10"),
        ("", "==3.11.*", "3.11"),
        ("", "==3.11.7", "3.11.7"),
        ("# why\r\n3.10.4/envs/lab\r\n3.12", ">=3.9", "3.10"),
        ("cpython-3.14", "", "3.14"),
        ("miniconda3-4.7.12", "", "3.12"),
    ],
)
def test_image_has_the_projects_python(version_file, requires_python, tag):
    assert choose_python_image(version_file, requires_python) == f"python:{tag}"


@pytest.mark.parametrize(
    ("version_file", "requires_python", "cause"),
    [
        ("3.10", ">=3.11", "requires Python >=3.11, but .python-version names 3.10"),
        ("2.7.18", "", "need CPython 3.8 or later"),
        ("pypy3.10", "", "need CPython"),
        ("", "<3.8", "need 3.8 or later"),
        ("", "3.11", "is no range of versions"),
    ],
)
def test_python_without_an_image_is_refused(version_file, requires_python, cause):
    with pytest.raises(Refusal, match=cause):
        choose_python_image(version_file, requires_python)


@SEEDED
@given(st.lists(st.sampled_from(["# /// script", "# ///", "#", "# a = 1", "#x", "", "code"]), max_size=8))
def test_script_block_is_what_pep_723_finds(lines):
    source = "".join(f"{line}\n" for line in lines)
    standard = re.search(r"(?m)^# /// script$\s(?P<content>(^#(| .*)$\s)*)^# ///$", source)
    if lines.count("# /// script") < 2:
        expected = standard and "\n".join(line[2:] for line in standard["content"].splitlines())
        assert find_script_block(source) == find_script_block(source.replace("\n", "\r\n")) == expected


VERSIONS = st.lists(st.integers(0, 2), min_size=1, max_size=3).map(
    lambda numbers: ".".join(map(str, numbers))
)
CLAUSES = st.one_of(
    st.builds("{}{}".format, st.sampled_from(["^", "~", "", "==", ">=", "> ", "<", "<=", "!="]), VERSIONS),
    VERSIONS.map("{}.*".format),
    VERSIONS.map("~={}.0".format),
)
RANGES = st.one_of(st.just("*"), st.lists(CLAUSES, min_size=1, max_size=2).map(", ".join))


@SEEDED
@given(st.lists(RANGES, min_size=1, max_size=2), VERSIONS)
def test_constraint_allows_what_poetry_allows(alternatives, version):
    constraint = " || ".join(alternatives)
    by_poetry = parse_constraint(constraint).allows(Version.parse(version))
    is_allowed = version in SpecifierSet(format_specifier(constraint))
    # The standard has no alternatives, so the range around them may allow more.
    assert is_allowed == by_poetry if len(alternatives) == 1 else is_allowed >= by_poetry


def test_poetry_dependencies_become_standard_requirements():
    poetry = {
        "dependencies": {
            "python": "^3.9",
            "jax": {"version": "^0.4.1", "extras": ["cuda12"], "platform": "linux"},
            "numpy": [{"version": "<2", "python": "<3.10"}, {"version": "^2", "python": "^3.10"}],
            "tools": {"git": "git@example.org:lab/tools.git", "tag": "v1", "subdirectory": "python"},
            "common": {"path": "libs/common", "develop": True},
            "Plot_Lib": {"version": "*", "optional": True},
            "unwanted": {"version": "*", "optional": True},
        },
        "extras": {"plots": ["plot-lib"]},
        "group": {
            "dev": {"dependencies": {"pytest": "8"}},
            "docs": {"optional": True, "dependencies": {"a": "*"}},
        },
    }

    requirements = list_poetry_requirements(poetry, Path("/work"), extras=["plots"], groups=[])

    assert [Requirement(requirement.text) for requirement in requirements] == [
        Requirement("jax[cuda12]>=0.4.1,<0.5 ; sys_platform == 'linux'"),
        Requirement("numpy<2 ; python_version < '3.10'"),
        Requirement("numpy>=2,<3 ; python_version >= '3.10' and python_version < '4'"),
        Requirement("tools @ git+ssh://git@example.org/lab/tools.git@v1#subdirectory=python"),
        Requirement("common @ file:///work/libs/common"),
        Requirement("Plot_Lib"),
        Requirement("pytest==8"),
    ]


@pytest.mark.parametrize(
    ("kind", "fields", "cause"),
    [
        ("service", "python: {}", "only a task can have `python`"),
        ("task", "python: {}, read_only: true", "`python` excludes"),
        ("task", "python: {dependencies: Pipfile}", "is no dependency file"),
        ("task", "python: {with: ['--index-url=x']}", "is no requirement"),
    ],
)
def test_ensemble_with_an_impossible_environment_is_refused(kind, fields, cause):
    resources = "{cpu: {cores: 1}, ram: {size: 1}, disk: {size: 1}}"
    execution = f"{{type: docker, image: 'python:3.12', {fields}}}"
    allocation = f"{{type: {kind}, executor: docker, resources: {resources}, execution: {execution}}}"
    parsed = parse_ensemble(
        f"version: V1\nallocations: {{a: {allocation}}}\nnodes: {{n: {{allocations: [a]}}}}"
    )

    assert [cause in problem.message for problem in parsed.errors] == [True]
