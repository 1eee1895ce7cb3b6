"""The queue, volumes, datasets and chains, for a member who has only the pages."""

import json
import re
import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.app_templates.rules import DATASETS, FOLDER, extract_template_values, render_template
from deployments.engine.advance import deployment_advance
from deployments.models import Array, Dataset, Deployment
from deployments.pages.form.draft import find_site_template
from deployments.pages.form.rules import Fit
from deployments.pages.form.sections import MountRow
from node.models import Node, Volume
from node.outside import OUTSIDE
from tests.support.web.deployment_form import NEW, SUMMARY, get_main_allocation, make_form_data
from tests.support.web.deployments import make_service_ensemble, submit_service

pytestmark = pytest.mark.ci

DOWNLOAD = "/volumes/download/"
TICKED_QUEUE = re.compile(r'name="queue"[^>]*checked')
QUEUE_BUTTON = "Wait in the queue</button>"


@pytest.fixture
def bob(people, monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(executors={name: {"available": True} for name in ("docker", "process")})
    return people.client("bob")


def add_volume(people, name, owner="bob"):
    return Volume.objects.create(
        node=people.node, owner=people.identity(owner), folder=owner, name=name, used_bytes=2048
    )


def add_dataset(people, name, owner="bob", state="ready", **audience):
    dataset = Dataset.objects.create(owner=people.identity(owner), name=name, **audience)
    dataset.versions.create(number=1, state=state, digest=f"{dataset.pk:064x}")


def test_form_shows_waiting_only_while_the_queue_box_is_ticked(people, bob):
    form = {"source": json.dumps(make_service_ensemble(1))}
    assert 'name="queue"' not in bob.post(SUMMARY, form).text
    submit_service(people, 2)
    page = bob.post(SUMMARY, form)
    assert page.context["summary"].fit is Fit.WAITS
    assert TICKED_QUEUE.search(page.text) and "--queue" in page.context["command"]
    page = bob.post(SUMMARY, form | {"queue_offered": "1"})
    assert page.context["summary"].fit is Fit.NOT_NOW
    assert not TICKED_QUEUE.search(page.text) and "--queue" not in page.context["command"]


def test_deployment_that_failed_for_capacity_can_join_the_queue(people, bob):
    submit_service(people, 2)
    crowded_out, oversized = submit_service(people, 1), submit_service(people, 64)
    assert (crowded_out.status, oversized.status) == ("Failed", "Failed")
    assert QUEUE_BUTTON in bob.get(f"/deployments/{crowded_out.pk}/").text
    assert QUEUE_BUTTON not in bob.get(f"/deployments/{oversized.pk}/").text
    bob.post(f"/deployments/{crowded_out.pk}/start/", {"queue": "1"})
    deployment_advance(crowded_out.pk)
    assert "place 1 of 1" in bob.get(f"/deployments/{crowded_out.pk}/").text


def test_internal_volumes_are_hidden_unless_asked_for(people, bob):
    add_volume(people, ".build-caches")
    add_volume(people, "my-caches")
    for path in ("/volumes/", "/search/?q=caches", NEW, f"{NEW}?template=jupyterlab", DOWNLOAD):
        text = bob.get(path).text
        assert "my-caches" in text and ".build-caches" not in text, path
    assert ".build-caches" in bob.get("/volumes/?internal=1").text


def test_existing_name_is_refused_as_new_and_accepted_for_an_upload(people, bob):
    volume = add_volume(people, "scans")
    page = bob.post("/volumes/new/", {"name": "scans"})
    assert page.status_code == 409 and "Choose another name" in page.text
    assert bob.post("/volumes/upload/", {"name": "scans"}).url == f"/volumes/{volume.pk}/files/"


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("name", "my scans"),
        ("source", "scans.zip"),
        ("source", "http://127.0.0.1:8000/a"),
        ("source", "http://[a"),
        ("endpoint", "http://localhost:9000"),
        ("folder", "a/../.."),
        ("endpoint", "minio"),
        ("environment", "A"),
    ],
)
def test_wrong_download_field_is_marked_and_nothing_is_created(bob, field, value):
    page = bob.post(DOWNLOAD, {"name": "scans", "source": "s3://bucket/a", field: value})
    assert (page.status_code, list(page.context["form"].errors)) == (422, [field])
    assert not Volume.objects.exists() and not Deployment.objects.exists()


def test_download_is_a_queued_task_behind_the_firewall_on_the_volumes_machine(people, bob):
    add_volume(people, "scans")
    bob.post(NEW, make_form_data() | {"secret-name": "S3", "secret-value": "id:secret key", "act": "secret"})
    form = {
        "name": "scans",
        "source": "s3://bucket/${a}",
        "folder": "raw",
        "include": "*.csv",
        "secret": "S3",
    }
    assert "downloads into the volume <a" in bob.post(DOWNLOAD, form, follow=True).text
    task = Deployment.objects.get()
    assert get_main_allocation(task).workload.cmd == (
        "fetch",
        "s3://bucket/${a}",
        "/volume/raw",
        "--include=*.csv",
    )
    ensemble = json.loads(task.source)
    assert (ensemble["egress"], ensemble["nodes"]["here"]["peer"]) == ("internet", people.node.peer_id)
    assert task.queue_wanted and '"FETCH_SECRET=${secret:S3}"' in task.source


def test_only_mountable_datasets_are_offered(people, bob):
    add_dataset(people, "scans")
    add_dataset(people, "broken", state="failed")
    add_dataset(people, "private", "charlie")
    add_dataset(people, "shared", "charlie", for_site=True)
    picker = bob.get(f"{NEW}?dataset=scans@1").context["dataset_picker"]
    assert [option.value for option in picker.options] == [
        "scans",
        "charlie/shared",
        "scans@1",
        "charlie/shared@1",
    ]
    assert picker.rows[0] == MountRow("scans@1", "/data")
    # An administrator sees all datasets, but mounts only those that are shared.
    listing = people.client("alice").get("/volumes/datasets/").text
    assert re.findall(r'\?dataset=([^"]+)', listing) == ["charlie/shared%401"]


def test_chosen_mounts_are_deployed_and_return_with_deploy_again(people, bob):
    add_dataset(people, "scans")
    add_volume(people, "models")
    form = make_form_data(volumes="fresh:/fresh") | {
        "field-volumes-source": ["models", ""],
        "field-volumes-path": ["/my models", ""],
        "field-volumes-mode": ["ro", "rw"],
        f"field-{DATASETS}-source": "scans",
    }
    assert "the folder at which it is mounted" in bob.post(NEW, form).text
    bob.post(NEW, form | {f"field-{DATASETS}-path": "data"})
    deployment = Deployment.objects.get()
    main = get_main_allocation(deployment)
    assert [(mount.src, mount.mount_destination, mount.read_only) for mount in main.volumes] == [
        ("models", "/my models", True),
        ("fresh", "/fresh", False),
    ]
    assert [(mount.dataset, mount.path) for mount in main.workload.datasets] == [("scans", "/data")]
    page = bob.get(f"{NEW}?again={deployment.pk}").text
    for expected in ('"models" selected', '"ro" selected', '"scans" selected', 'value="fresh:/fresh"'):
        assert expected in page


def test_after_picker_offers_visible_jobs_and_arrays_and_mounts_their_results(people, bob):
    def after(name):
        return {"after-source": [name, ""], "after-path": ["/in", ""]}

    people.deploy("charlie")
    bob.post(NEW, make_form_data(name="prepare", command="true", results="/out"))
    bob.post(
        NEW,
        make_form_data(name="sweep", command="true", results="/out")
        | after("prepare")
        | {"array-grid": "A=1,2"},
    )
    options = bob.get(NEW).context["after_picker"].options
    assert [(option.group, option.value) for option in options] == [("Jobs", "prepare"), ("Arrays", "sweep")]
    bob.post(NEW, make_form_data(name="merge", command="true") | after("sweep"))
    merge = Deployment.objects.get(name="merge")
    assert merge.waits.values_list("after", "path").get() == (Array.objects.get().pk, "/in")
    assert bob.get(f"{NEW}?again={merge.pk}").context["after_picker"].rows[0] == MountRow("sweep", "/in")
    assert "merge keeps no results" in bob.post(SUMMARY, make_form_data() | after("merge")).text


@pytest.mark.parametrize("grid", [{}, {"array-grid": "A=1,2"}])
def test_work_with_results_leads_to_a_form_that_mounts_them(bob, grid):
    form = make_form_data(name="prepare", command="true", results="/out") | grid
    assert "<dt>Results</dt><dd>/out" in bob.post(SUMMARY, form).text
    link = re.search(r'href="([^"]+\?after=[^"]+)"', bob.post(NEW, form, follow=True).text)[1]
    assert bob.get(link).context["after_picker"].rows[0] == MountRow("prepare", "/in")


def test_unfinished_jobs_with_the_same_name_are_offered_by_id(bob):
    for _ in range(2):
        bob.post(NEW, make_form_data(name="twin", command="true"))
    options = bob.get(NEW).context["after_picker"].options
    assert len(options) == 2
    assert {option.value for option in options} == set(Deployment.objects.values_list("pk", flat=True))


@pytest.mark.django_db
@given(st.lists(st.text("a '\"\\${}#:,é", min_size=1, max_size=8), min_size=1, max_size=3), st.booleans())
def test_datasets_survive_a_round_trip_through_the_template_text(names, has_folder):
    template = find_site_template("jupyterlab")
    values = template.samples | {DATASETS: shlex.join(f"{name}:/{name}" for name in names)}
    if has_folder:
        values[FOLDER] = "a" * 64
    assert extract_template_values(template, render_template(template, values)) == values
