"""The page "New deployment" deploys what its fields say, and its summary answers them."""

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.models import Bid, Deployment, Secret
from deployments.pages.form.draft import find_site_template
from deployments.pages.form.rules import Fit, append_secret_lines, format_deploy_command, split_secret_lines
from node.models import Node, Reservation
from node.outside import OUTSIDE
from tests.support.web.deployment_form import NEW, SUMMARY, get_main_allocation, make_form_data

pytestmark = pytest.mark.ci

VALUE = "nobody may read this"


@pytest.fixture(autouse=True)
def docker_and_no_probe(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    if "people" in request.fixturenames:
        request.getfixturevalue("people")
        Node.objects.update(executors={"docker": {"available": True}})


def test_form_deploys_its_field_values_and_ignores_the_source_text(people):
    form = make_form_data(name="mine", image="other:1", results="out", volumes="data:/data", cores="3")
    answer = people.client("bob").post(NEW, form | {"size": "small", "source": "stale: text"})
    made = Deployment.objects.get()
    main = get_main_allocation(made)
    assert (answer.status_code, made.name, main.workload.document()["image"]) == (302, "mine", "other:1")
    assert [(one.src, one.mount_destination) for one in main.volumes] == [("data", "/data")]
    assert 'results: ["out"]' in made.source and "cores: 1}" in made.source


def test_a_wrong_field_gets_the_focus_and_the_others_keep_their_values(people):
    answer = people.client("bob").post(NEW, make_form_data(name="kept", variables="HOME"))
    page = answer.content.decode()
    assert answer.status_code == 400 and not Deployment.objects.exists()
    assert 'aria-invalid="true" autofocus' in page and 'value="kept"' in page
    assert 'id="more-options" open' in page and "NAME=value, one a line" in page


def test_secret_is_stored_from_the_form_and_never_echoed(people):
    bob, secret = people.client("bob"), {"secret-name": "data.token", "secret-value": VALUE}
    stored = bob.post(NEW, make_form_data() | secret | {"act": "secret"})
    assert stored.context["asked"].secrets == ("data.token",) and not Deployment.objects.exists()
    again = bob.post(NEW, make_form_data() | secret)
    assert again.status_code == 409 and b"a secret data.token already" in again.content
    assert VALUE.encode() not in stored.content + again.content
    assert bob.post(NEW, make_form_data() | {"secret": "data.token"}).status_code == 302
    assert "data_token=${secret:data.token}" in Deployment.objects.get().source


def test_deploy_takes_a_secret_that_was_typed_but_not_stored(people):
    bob, form = people.client("bob"), make_form_data("postgresql")
    secret = {"secret-name": "DB", "secret-value": VALUE}
    assert bob.post(SUMMARY, form | secret).context["summary"].missing_secrets == ["POSTGRES_PASSWORD"]
    assert not Secret.objects.exists()
    assert bob.post(NEW, form | secret).status_code == 302
    assert "POSTGRES_PASSWORD=${secret:DB}" in Deployment.objects.get().source


def test_form_fields_and_source_text_convert_both_ways(people):
    bob = people.client("bob")
    form = make_form_data("jupyterlab", volume="mine", variables="A=1") | {"secret": "KEY", "size": "medium"}
    text = bob.post(NEW, form | {"act": "text"}).context["source"]
    back = bob.post(NEW, {"source": text, "act": "form"}).context["asked"]
    assert (back.template.name, back.size, back.secrets) == ("jupyterlab", "medium", ("KEY",))
    assert (back.mode, back.values["volume"], back.values["variables"]) == ("form", "mine", "A=1")
    more = bob.post(NEW, {"source": f"{text}spread: true\n", "act": "form"})
    assert more.context["apart"] and "spread" in more.context["source"]
    assert not Deployment.objects.exists()


def test_deploy_again_shows_the_fields_and_takes_their_name(people):
    bob = people.client("bob")
    bob.post(NEW, make_form_data(name="first"))
    again = bob.get(f"{NEW}?again={Deployment.objects.get().pk}").context["asked"]
    assert (again.mode, again.values["name"]) == ("form", "first")
    bob.post(NEW, make_form_data(name="second") | {"running": "first"})
    assert set(Deployment.objects.values_list("name", flat=True)) == {"first", "second"}


def test_placeholders_are_not_values_and_an_image_with_a_port_is_a_service(people):
    bob = people.client("bob")
    page = bob.get(NEW)
    assert page.context["summary"].fit is Fit.UNFILLED and "aria-invalid" not in page.text
    assert page.text.partition('id="more-options"')[0].count('class="form-row') == 6
    for values in (
        {"image": "docker.io/library/nginx:1", "port": "80"},
        {"image": "alpine", "command": "ls"},
    ):
        bob.post(NEW, make_form_data(**values))
    made = {
        one.name: (get_main_allocation(one).type, get_main_allocation(one).workload.cmd)
        for one in Deployment.objects.all()
    }
    assert made == {"nginx": ("service", ()), "alpine": ("task", ("ls",))}


def test_summary_shows_machine_and_owner_without_own_price_and_reserves_nothing(people):
    Node.objects.update(price={"amount": "0", "currency": "EUR", "core": "0.10"})
    answer = people.client("bob").post(SUMMARY, make_form_data(cores="0.5", ram="0.25", disk="1"))
    summary, (place,) = answer.context["summary"], answer.context["places"]
    assert (summary.fit, summary.machines, summary.costs) == (Fit.NOW, [people.node.name], "")
    assert summary.owners == [(people.node.name, False)]
    assert (place.fit, place.price) == (Fit.NOW, "")
    words = {offer.size.key: offer.words for offer in answer.context["sizes"]}
    assert (words["small"], words["large"], words["gpu"]) == ("Fits 1 machine", *["Fits no machine"] * 2)
    assert not (Deployment.objects.exists() or Bid.objects.exists() or Reservation.objects.exists())


def test_machine_choices_remain_while_a_field_is_invalid(people):
    answer = people.client("bob").post(SUMMARY, make_form_data(port="0", node=people.node.peer_id))
    assert (answer.context["summary"].fit, answer.context["wrong"]) == (Fit.WRONG, "port")
    assert [one.peer_id for one in answer.context["places"]] == [people.node.peer_id]


def test_form_of_a_removed_template_deploys_nothing(people):
    answer = people.client("bob").post(NEW, make_form_data() | {"template": "gone"}, follow=True)
    assert b"no longer has the template" in answer.content and not Deployment.objects.exists()


@pytest.mark.parametrize(
    "template", ["jupyterlab", "minio", "ollama", "pytorch", "static-site", "torchrun", "vllm"]
)
def test_a_template_shows_each_of_its_fields(people, template):
    page = people.client("bob").get(f"{NEW}?template={template}").content.decode()
    assert [
        name
        for name in (*find_site_template(template).defaults, "folder")
        if f'name="field-{name}"' not in page
    ] == []


def test_heredoc_delimiter_of_the_shown_command_does_not_occur_in_the_text():
    first, *text, last = format_deploy_command("a: 1\r\nEND\r\n", ["--team", "my lab/x"]).split("\n")
    assert shlex.split(first)[1:] == ["deploy", "-f", "-", "--team", "my lab/x", f"<<{last}"]
    assert text == ["a: 1", "END"] and last not in text


@given(st.lists(st.from_regex(r"\A(lab/x/)?[A-Za-z][\w.-]{0,8}\Z"), max_size=4))
def test_secret_lines_are_separated_from_other_variables(names):
    others = "A=1\nB=x${secret:B}\nC=${secret:D}"
    assert split_secret_lines(append_secret_lines(others, names)) == (others, tuple(names))
