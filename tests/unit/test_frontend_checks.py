"""New templates and scripts are checked, and those in the list of exemptions are not."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from django.template import Context, Origin, Template
from django.template.loader import get_template, render_to_string

from devtools import frontend
from tests.support.template_variables import forbid_undefined_variables

NEW_TEMPLATE = frontend.TEMPLATES / "new.html"


def render_as(path: Path, source: str) -> str:
    context = Context({"node": SimpleNamespace(name="here"), "options": {}, "nobody": None})
    return Template(source, origin=Origin(str(path))).render(context)


@pytest.mark.parametrize(
    ("source", "variable"),
    [
        ("{{ typo }}", "typo"),
        ("{{ node.typo|upper }}", "node.typo"),
        ("{% for item in typo %}{% endfor %}", "typo"),
        ("{% with name=options.typo %}{% endwith %}", "options.typo"),
        ("{% if node.typo == 1 %}{% endif %}", "node.typo"),
        ("{{ node.typo|default:'none' }}", "node.typo"),
        ("{% if node %}{{ typo }}{% endif %}", "typo"),
    ],
)
def test_undefined_variable_in_new_template_fails_the_test(source, variable, undefined_template_variables):
    with (
        pytest.raises(pytest.fail.Exception, match=f"templates/new.html:2: {variable} is undefined"),
        forbid_undefined_variables(),
    ):
        render_as(NEW_TEMPLATE, f"\n{source}")
    undefined_template_variables.clear()


def test_undefined_variable_check_is_active_in_every_test(request):
    assert "undefined_template_variables" in request.fixturenames
    problems = request.getfixturevalue("undefined_template_variables")
    render_to_string("pages/role_lapse_banner.html", {"role_lapse": "revoked"})
    assert "role_name is undefined" in problems.pop()


@pytest.mark.parametrize(
    "source", ["{% if absent or options.absent or nobody.name %}{% endif %}", "{{ absent|default:'' }}"]
)
def test_condition_and_default_may_test_for_an_optional_value(source, undefined_template_variables):
    render_as(NEW_TEMPLATE, source)
    assert undefined_template_variables == []


def test_exempt_template_may_use_undefined_variables(undefined_template_variables):
    exempt = min(path for path in frontend.read_exemptions() if path.suffix == ".html")
    render_as(exempt, "{{ typo }}")
    assert undefined_template_variables == []


def test_exemptions_name_only_existing_files():
    assert [path for path in frontend.read_exemptions() if not path.exists()] == []


def test_files_are_checked_unless_they_are_exempt():
    checked = frontend.list_checked_files(frontend.TEMPLATES, "*.html")
    assert frontend.TEMPLATES / "pages" / "role_lapse_banner.html" in checked
    assert frontend.read_exemptions().isdisjoint(checked)


def test_every_template_compiles():
    """An unknown filter or tag shows only when its template is loaded, which some pages rarely do."""
    names = [str(path.relative_to(frontend.TEMPLATES)) for path in frontend.TEMPLATES.rglob("*.html")]
    assert names
    assert all(get_template(name) for name in names)
