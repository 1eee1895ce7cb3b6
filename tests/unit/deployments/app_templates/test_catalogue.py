"""People find and deploy the templates of a catalogue, and keep their passwords and addresses from day to day."""

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from fnmatch import fnmatch
from pathlib import Path

import jwt
import pytest
from django.conf import settings
from django.test import Client

from capabilities.rules.refusal import Refusal
from deployments.app_templates.compose.renderer import assess_template
from deployments.app_templates.compose.variables import scan_template_variables
from deployments.app_templates.library import SITE_TEMPLATES_FOLDER, find_template
from deployments.app_templates.services import TemplateRepository, add_template_source
from deployments.app_templates.site_index import INDEX_FILE
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Access, Deployment, Secret, WebAddress
from deployments.secrets.services import load_secret_values
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.accounts.services import create_user
from tests.support.catalogue import FILES, NOTES, NOTES_FILE, commit
from tests.support.deployments.factories import make_node
from tests.support.git_server import serve_repositories
from workers.uploads.git import fetch_git_commit
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
NEW, GALLERY = "/deployments/new/", "/deployments/new/apps/"
FORM = {"mode": "form", "template": "apps/notes", "field-name": "notes", "field-EDITION": "first"}


@pytest.fixture(autouse=True)
def add(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., TemplateRepository]]:
    """Commit files to the catalogue that the site has, and add it again."""
    make_node()
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    monkeypatch.setattr("node.outside.OUTSIDE.probe", None)
    monkeypatch.setattr(WORKER_INTERFACES, "files", lambda did: BundleStore.for_owner(tmp_path, did))
    monkeypatch.setattr(WORKER_INTERFACES, "repository", fetch_git_commit)
    with serve_repositories(tmp_path) as url:

        def again(files: dict[str, str], place: str = "") -> TemplateRepository:
            commit(tmp_path / "apps", files)
            return add_template_source(
                settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), f"{url}/apps/.git{place}"
            )

        again(FILES)
        yield again
    shutil.rmtree(settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER))


def person(name: str = "ada") -> Client:
    client = Client()
    client.force_login(create_user(name, "correct horse battery"))
    return client


def call(client: Client, verb: str, status: int = 200, **members: object):
    answer = client.post(f"/api/v1/dms/node/deployment/{verb}", members, content_type="application/json")
    assert answer.status_code == status, answer.content
    return answer.json()


def text_for(client: Client, *, update: bool = False, **values: str) -> str:
    return call(client, "plan/template", Name="notes", Values=values, Update=update)["Ensemble"]


def passwords() -> list[bytes]:
    return [load_secret_values(row.owner, [row.name])[row.name].data for row in Secret.objects.order_by("pk")]


@pytest.mark.parametrize("place", ["", "#main:templates/compose"])
def test_catalogue_cannot_replace_a_built_in_template(add, place: str) -> None:
    source = add({"container.yaml": "a: 1", "container.form.json": '{"fields": {}}'}, place)
    assert source.templates == ("apps/greedy", "apps/minio", "apps/notes")
    assert source.wrong == ("old: withdrawn by the catalogue",)
    assert find_template(settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), "minio").title == "MinIO"
    assert find_template(settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), "apps/../compose/notes") is None


def test_another_repository_cannot_take_the_name_of_a_catalogue(add, tmp_path: Path) -> None:
    address = add({"README": "Apps"}).address
    commit(tmp_path / "fork" / "apps", FILES)
    with pytest.raises(Refusal, match="has the catalogue apps from"):
        add_template_source(
            settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), address.replace("/apps/", "/fork/apps/")
        )


def test_required_variable_message_is_a_default_only_for_coolify_templates(add) -> None:
    text = "services:\n  a: {image: a, environment: ['A=${DB_PASSWORD:?must be set}']}\n"
    ada = person()
    add({"templates/compose/db.yaml": text})
    assert "A=must be set" in call(ada, "plan/template", Name="db")["Ensemble"]
    add({"plain/db.yaml": text}, "#main:plain")
    field = find_template(settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), "db").fields[-1]
    assert (field.required, field.default, field.description) == (True, "", "must be set")
    assert "DB_PASSWORD" in call(ada, "plan/template", 400, Name="db")["detail"]


def test_a_plan_makes_no_secret_and_takes_no_address() -> None:
    ada = person()
    assert call(ada, "plan", Ensemble=text_for(ada))["placeable"]
    assert "Fits now" in ada.post(f"{NEW}summary/", FORM).text
    assert not Secret.objects.exists() and not WebAddress.objects.exists()


def test_each_name_and_each_person_has_a_password_and_a_private_address() -> None:
    people = [person(name) for name in ("ada", "bob", "cyd", "dan")]
    for client, name in [(people[0], "second"), *((client, "notes") for client in people)]:
        assert client.post(NEW, FORM | {"field-name": name}).status_code == 302
    assert len(set(passwords())) == 5
    for deployment in Deployment.objects.all():
        address = WebAddress.objects.get(owner=deployment.owner, deployment_name=deployment.name)
        assert f"=http://{address.name}.localhost:" in deployment.source and address.access == Access.LOGIN
        assert not any(password.decode() in deployment.source for password in passwords())


def test_submission_with_a_taken_web_address_creates_nothing() -> None:
    ada, bob = person(), person("bob")
    text = text_for(bob)
    ada.post(NEW, FORM)
    assert "cannot have the web address notes" in call(bob, "new", 409, Ensemble=text)["detail"]
    assert (Deployment.objects.count(), Secret.objects.count()) == (1, 1)


def test_two_deployments_of_one_name_cannot_share_an_address(add) -> None:
    add({NOTES_FILE: NOTES.replace("      - data:/data\n", "")})
    ada = person()
    ada.post(NEW, FORM)
    before = passwords()
    assert ada.post(NEW, FORM).context["refusal"].code == "address_in_use"
    assert ada.post(NEW, FORM | {"replace": "1"}).status_code == 302
    assert (passwords(), WebAddress.objects.count()) == (before, 1)


def test_web_address_uses_the_site_domain_and_later_its_own_domain(settings) -> None:
    settings.DMS_PUBLIC_URL, settings.DMS_APPS_DOMAIN = "https://dms.example.org", "apps.example.org"
    ada = person()
    call(ada, "new", Ensemble=text_for(ada))
    assert '=https://notes.apps.example.org"' in Deployment.objects.get().source
    WebAddress.objects.update(domain="notes.example")
    assert '=https://notes.example"' in text_for(ada, update=True)


def test_newer_catalogue_commit_keeps_values_and_passwords_and_adds_new_ones(add) -> None:
    ada = person()
    ada.post(NEW, FORM | {"field-GREETING": "ahoy"})
    key, before = Deployment.objects.get().pk, passwords()
    shown = ada.get(NEW, {"again": key}).context["asked"]
    assert shown.mode == "form"
    add({NOTES_FILE: NOTES.replace(":-first}", ":-second}\n      - SERVICE_SUPABASEANON_KEY")})
    assert ada.post(NEW, FORM | {"commit": shown.template.commit, "field-name": "late"}).url == NEW
    assert "template-outdated" in ada.get(NEW, {"again": key}).text
    text = text_for(ada, update=True)
    assert ada.get(NEW, {"again": key, "newest": 1}).context["asked"].source() == text
    assert "GREETING=ahoy" in text and "EDITION=second" in text
    call(ada, "update", ID=key, Ensemble=text)
    kept, signer, token = passwords()
    assert [kept] == before and jwt.decode(token, jwt.Key.load(signer, "HS256"))["role"] == "anon"


def test_entered_value_overrides_the_default_until_it_is_cleared(add) -> None:
    ada = person()
    call(ada, "new", Ensemble=text_for(ada, EDITION="first"))
    key = Deployment.objects.get().pk
    assert ada.get(NEW, {"again": key}).context["asked"].mode == "form"
    assert text_for(ada, update=True) == Deployment.objects.get().source
    add({NOTES_FILE: NOTES.replace(":-first", ":-second").replace(":-hello", ":-ahoy")})
    text = text_for(ada, update=True)
    assert "EDITION=first" in text and "GREETING=ahoy" in text
    assert "EDITION=second" in text_for(ada, update=True, EDITION="")


def test_update_reports_discarded_edits_and_new_defaults_but_not_given_values(add) -> None:
    def list_changes(**values: str) -> str:
        return "\n".join(
            call(ada, "plan/template", Name="notes", Values=values, Update=True)["UnaskedChanges"]
        )

    ada = person()
    text = call(ada, "plan/template", Name="notes", SleepAfter="30m")["Ensemble"]
    call(ada, "new", Ensemble=text)
    add({"README": "Apps"})
    assert list_changes() == list_changes(GREETING="ahoy") == ""

    add({NOTES_FILE: NOTES.replace(":-first", ":-second")})
    assert re.fullmatch(r"- .*EDITION=first.*\n\+ .*EDITION=second.*", list_changes())
    assert list_changes(EDITION="first") == ""

    call(ada, "update", ID="notes", Ensemble=text.replace("GREETING=hello", "GREETING=edited"))
    assert "GREETING=edited" in list_changes(EDITION="first")


def test_update_rejects_values_injected_into_the_header_line() -> None:
    ada = person()
    call(ada, "new", Ensemble=text_for(ada, GREETING="ahoy").replace("ahoy", "${secret:MINE}", 1))
    assert "not one of the template" in call(ada, "plan/template", 422, Name="notes", Update=True)["detail"]


def test_required_allowances_and_obstacles_are_shown_before_deploying() -> None:
    ada = person()
    listed = call(ada, "list/templates", Group="other")["Templates"]
    assert [(row["Allowances"], "MINE" in row["Obstacle"]) for row in listed] == [
        ([], True),
        (["privileged"], False),
    ]
    for name, said in (("apps/minio", "Needs an allowance"), ("apps/greedy", "Cannot work here")):
        assert said in ada.get(GALLERY, {"q": name}).text and said in ada.get(NEW, {"template": name}).text
        assert ada.post(NEW, FORM | {"template": name}).status_code >= 400
    assert not Deployment.objects.exists()


def test_catalogue_text_is_escaped_and_its_logo_is_sandboxed() -> None:
    ada = person()
    for page in (ada.get(GALLERY, {"q": "DIARY keeps"}).text, ada.get(NEW, {"template": "apps/notes"}).text):
        assert "&lt;b&gt;notes" in page and "<b>notes" not in page and "javascript:" not in page
    [(card, _)] = ada.get(GALLERY, {"q": "diary"}).context["cards"]
    assert "default-src 'none'; sandbox" in ada.get(f"{GALLERY}apps/{card.logo}")["Content-Security-Policy"]
    for path in ("apps/minio.svg", "apps/notes.yaml", "../notes.svg", "apps/%00.svg"):
        assert ada.get(GALLERY + path).status_code in (400, 404)


def test_listing_templates_does_not_read_catalogue_files(add) -> None:
    add({f"templates/compose/app{number}.yaml": NOTES for number in range(60)})
    ada = person()
    scan_template_variables.cache_clear()
    assert len(ada.get(GALLERY, {"group": "writing", "page": 2}).context["page"]) == 61 - 48
    assert "App59" not in ada.get(NEW).text
    assert len(call(ada, "list/templates", Search="diary")["Templates"]) == 61
    assert scan_template_variables.cache_info().misses == 0


def test_a_compose_file_in_the_home_is_a_template_of_the_site() -> None:
    (settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER) / "diary.yml").write_text(
        f"# title: Our diary\n{NOTES}x-dms: {{egress: none}}\n"
    )
    ada = person()
    assert "Our diary" in ada.get(NEW).text
    assert ada.post(NEW, FORM | {"template": "diary"}).status_code == 302
    assert "egress: none" in Deployment.objects.get().source


def count_parses(action: Callable[[], object]) -> int:
    """Count the compose files that a new process would parse."""
    scan_template_variables.cache_clear()
    assess_template.cache_clear()
    action()
    return scan_template_variables.cache_info().misses


def test_site_template_file_is_parsed_once_and_only_when_it_is_listed() -> None:
    folder, ada = settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER), person()
    for number in range(60):
        (folder / f"own{number}.yaml").write_text(f"# category: lab\nservices:\n  a: {{image: a{number}}}\n")

    def open_gallery():
        return ada.get(GALLERY, {"group": "lab"})

    def list_templates():
        return call(ada, "list/templates", Group="lab")["Templates"]

    assert count_parses(lambda: ada.get(NEW)) == 0
    assert count_parses(lambda: ada.get(NEW, {"template": "own7"})) == 1
    assert ada.get(NEW, {"template": "own7"}).context["tiles"][-1].template.name == "own7"
    assert [count_parses(action) for action in (open_gallery, list_templates) * 2] == [48, 12, 0, 0]
    assert list_templates()[:1] == call(ada, "list/templates", Name="own0")["Templates"]

    (folder / "own0.yaml").write_text("# category: lab\nservices:\n  a: {image: a, privileged: true}\n")
    (folder / "own1.yaml").unlink()
    assert count_parses(open_gallery) == 1
    assert "Needs an allowance" in open_gallery().text
    assert len(list_templates()) == 59


@pytest.mark.parametrize("damage", [Path.mkdir, Path.touch])
def test_the_gallery_works_with_an_unwritable_or_corrupt_index(damage) -> None:
    folder = settings.DMS_HOME.path(SITE_TEMPLATES_FOLDER)
    (folder / "own0.yaml").write_text("services:\n  a: {image: a, privileged: true}\n")
    damage(folder / INDEX_FILE)
    assert "Needs an allowance" in person().get(GALLERY, {"q": "own0"}).text


def test_gallery_merges_groups_while_the_api_filters_by_the_declared_group(add) -> None:
    groups = ("Mail", "email", "messaging", "knitting")
    add({f"templates/compose/{group}.yaml": NOTES.replace("Writing", group) for group in groups})
    ada = person()
    shown = ada.get(GALLERY, {"q": "diary"}).context["groups"]
    assert shown == [("communication", 3), ("other", 1), ("productivity", 1)]
    assert len(ada.get(GALLERY, {"group": "communication"}).context["cards"]) == 3
    assert [row["Group"] for row in call(ada, "list/templates", Group="mail")["Templates"]] == ["mail"]


def test_chosen_size_survives_an_update() -> None:
    ada = person()
    assert 'id="size-small"' in ada.get(NEW, {"template": "apps/notes"}).text
    assert "512MiB" in text_for(ada)
    assert ada.post(NEW, FORM | {"size": "small"}).status_code == 302
    assert "2048MiB" in Deployment.objects.get().source
    assert "2048MiB" in text_for(ada, update=True)
    assert "Memory" in call(ada, "plan/template", 400, Name="notes", Values={"ram": "nan"})["detail"]


def test_mlflow_accepts_only_the_origins_of_the_site(settings) -> None:
    settings.DMS_PUBLIC_URL, settings.DMS_APPS_DOMAIN = "https://dms.example.org", "apps.example.org"
    ada = person()
    text = call(ada, "plan/template", Name="mlflow")["Ensemble"]
    *_, script, origins, _ = parse_ensemble(text).require_ensemble().allocations["main"].workload.cmd
    assert '--cors-allowed-origins "http://*.localhost:*,$0"' in script
    assert origins == "https://*.apps.example.org"
    call(ada, "new", Ensemble=text)
    assert call(ada, "plan/template", Name="mlflow", Update=True)["Ensemble"] == text


def test_mlflow_answers_under_no_name_that_a_stranger_could_register(settings) -> None:
    settings.DMS_PUBLIC_URL, settings.DMS_APPS_DOMAIN = "https://dms.example.org", "apps.example.org"
    values = {"web_origins": "https://runs.example.com"}
    text = call(person(), "plan/template", Name="mlflow", Values=values)["Ensemble"]
    shell, option, script, *arguments = (
        parse_ensemble(text).require_ensemble().allocations["main"].workload.cmd
    )
    printing = script.replace("exec mlflow", "printf '%s\\n'").replace("/data/mlflow.db", "/missing")
    words = subprocess.check_output([shell, option, printing, *arguments], text=True).split()
    patterns = words[words.index("--allowed-hosts") + 1].split(",")
    own = [
        "mlflow.apps.example.org",
        "dms.example.org",
        "runs.example.com",
        "mlflow.localhost:8765",
        "main:5000",
    ]
    own += ["main.internal:5000", "127.0.0.1:15000", "192.168.1.20", "[::1]:5000"]
    foreign = ["page.example:5000", "page.example:80", "10.0.0.1.example", "localhost.example:5000"]
    assert [host for host in own + foreign if any(fnmatch(host, pattern) for pattern in patterns)] == own
