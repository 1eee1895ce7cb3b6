"""The pages "Change", "Versions" and "Roll back", and the update on the page of a deployment."""

import json
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.models import Part, Version
from dmsweb.accounts.models import User
from node.models import Node, Peer, Volume
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble
from tests.support.random_words import strip_random_words

pytestmark = pytest.mark.ci


class Pages:
    def __init__(self, scene: Scene, name: str = "alice") -> None:
        self.base = f"/deployments/{scene.key}/"
        self.client = Client()
        self.client.force_login(User.objects.get(username=name))

    def get(self, path: str = "", status: int = 200) -> str:
        answer = self.client.get(self.base + path)
        assert answer.status_code == status
        return answer.content.decode()

    def post(self, path: str, status: int = 200, **data: Any) -> Any:
        answer = self.client.post(self.base + path, data)
        assert answer.status_code == status, answer.content.decode()
        return answer


def text(tree: dict[str, Any]) -> str:
    return json.dumps(tree, indent=2)


def field(name: str, before: str, after: str) -> dict[str, str]:
    return {"service": "web", f"service.web-{name}": after, f"initial-service.web-{name}": before}


@pytest.fixture
def pages(scene: Scene) -> Pages:
    scene.run(make_shop_ensemble())
    return Pages(scene)


def test_review_shows_form_and_text_changes_without_applying_them(scene: Scene, pages: Pages) -> None:
    source = scene.row.source.replace("db:1", "db:2")
    shown = pages.post("change/", source=source, base=1, **field("image", "web:1", "web:2"))
    page = shown.content.decode()
    assert "<del>web:1</del> → <ins>web:2</ins>" in page and "<ins>db:2</ins>" in page
    assert "db is offline for a moment" in page
    assert scene.history() == [(1, "up")]
    pages.post("change/", 302, source=shown.context["draft"].text, base=1, apply=1, note="<b>both</b>")
    assert scene.history() == [(2, "updating"), (1, "replaced")]
    for path in ("", "versions/"):
        assert "&lt;b&gt;both&lt;/b&gt;" in pages.get(path)


def test_command_from_the_form_is_stored_as_an_argument_list(scene: Scene, pages: Pages) -> None:
    shown = pages.post("change/", source=scene.row.source, base=1, **field("command", "", "sh -c 'a > b'"))
    web = parse_ensemble(shown.context["draft"].text).require_ensemble().allocations["web"]
    assert list(web.workload.document()["cmd"]) == ["sh", "-c", "a > b"]


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        (field("variables", "", "A=1\nno value"), "is no variable"),
        (field("command", "", "a | b"), "needs a shell, but the command runs without one"),
        (field("command", "", "echo \\"), "The command cannot be read: no escaped character."),
        (field("image", "web:1", ""), "Give a value."),
        (field("copies", "1", "-1"), "greater than or equal to 0"),
        (field("ram", "256 MiB", "plenty"), "plenty"),
        (field("image", "web:1", "web:2") | {"source": "allocations: ["}, "The text has a problem."),
    ],
)
def test_invalid_value_is_reported_and_kept_in_the_form(
    scene: Scene, pages: Pages, changed: dict[str, str], said: str
) -> None:
    answer = pages.client.post(pages.base + "change/", {"source": scene.row.source, "base": 1} | changed)
    assert answer.status_code in (400, 422)
    assert said in answer.content.decode()
    assert list(changed.values())[1] in answer.content.decode()


def test_a_version_that_does_not_fit_cannot_be_applied_from_its_review(pages: Pages) -> None:
    page = pages.post(
        "change/", source=text(make_shop_ensemble(make_service(cores=900))), base=1
    ).content.decode()
    assert "Why it does not fit" in page and 'name="apply"' not in page


def test_a_review_shows_a_price_only_if_another_site_takes_part(scene: Scene) -> None:
    Node.objects.update(price={"amount": "1", "core": "4", "currency": "EUR"})
    scene.node.refresh_from_db()
    scene.run(make_shop_ensemble())

    def review() -> str:
        return (
            Pages(scene)
            .post("change/", source=text(make_shop_ensemble(make_service(cores=0.5))), base=1)
            .content.decode()
        )

    assert "EUR" not in strip_random_words(review())
    lent = factories.make_node()
    Node.objects.filter(pk=lent.pk).update(site="did:key:zother")
    Part.objects.create(deployment=scene.row, site="did:key:zother", epoch=1)
    scene.row.allocations.filter(name="db").update(node=lent)
    assert "EUR an hour" in review()


def test_draft_merges_a_version_applied_meanwhile(scene: Scene, pages: Pages) -> None:
    mine = scene.row.source.replace("web:1", "web:2")
    scene.apply(json.loads(scene.row.source.replace("db:1", "db:2")), scene.root, Note="newer db")
    shown = pages.post("change/", 409, source=mine, base=1, apply=1, note="mine")
    page, draft = shown.content.decode(), shown.context["draft"]
    assert "root has applied version 2" in page and "both changes" in page and 'value="mine"' in page
    assert (draft.base, "web:2" in draft.text, "db:2" in draft.text) == (2, True, True)
    assert scene.row.version.number == 2


def test_draft_is_kept_unchanged_on_a_conflicting_edit(scene: Scene, pages: Pages) -> None:
    mine = scene.row.source.replace("web:1", "web:2")
    scene.apply(make_shop_ensemble(make_service("web:3")), scene.root)
    shown = pages.post("change/", source=mine, base=1)
    assert shown.context["draft"].text == mine
    assert "would undo" in shown.content.decode() and "<del>web:3</del>" in shown.content.decode()


def test_a_failed_version_shows_why_until_a_later_one_comes(scene: Scene, pages: Pages) -> None:
    scene.apply(make_shop_ensemble(make_service("broken")))
    scene.work()
    assert "Version 2 failed, and version 1 is back" in pages.get()
    assert "broken" in pages.get("change/?from=2")
    scene.apply(make_shop_ensemble(make_service("web:2")))
    scene.work()
    assert 'id="update"' not in pages.get()


def test_stale_button_of_an_earlier_update_does_not_affect_the_newer_one(scene: Scene, pages: Pages) -> None:
    scene.apply(make_shop_ensemble(make_service("web:2")))
    scene.apply(make_shop_ensemble(make_service("web:3")))
    pages.post("update/", 302, act="cancel", version=2)
    assert scene.history()[0] == (3, "updating")
    pages.post("update/", 302, act="cancel", version=3)
    assert scene.history()[0] == (3, "cancelled")


def test_rollback_review_warns_that_volumes_are_not_reverted(scene: Scene, pages: Pages) -> None:
    scene.apply(make_shop_ensemble(make_service("web:2")))
    scene.work()
    assert "/rollback/1/" in pages.get("versions/")
    assert "does not undo what was written to volumes" in pages.get("rollback/1/")
    assert scene.row.version.number == 2
    pages.post("rollback/1/", 409, base=1)
    pages.post("rollback/1/", 302, base=2)
    assert "web:1" in scene.row.source


@pytest.mark.parametrize(
    "path", ["rollback/9/", "versions/?after=9", "versions/?before=x", "change/?from=" + "9" * 30]
)
def test_unknown_version_returns_404(pages: Pages, path: str) -> None:
    pages.get(path, 404)


def test_viewer_gets_no_buttons_and_no_earlier_values(scene: Scene, pages: Pages) -> None:
    scene.apply(make_shop_ensemble(make_service(environment=["OLD=taken-out"])))
    scene.work()
    scene.apply(make_shop_ensemble(make_service("web:2")))
    scene.ask("share", ID=scene.key, With="bob", Level="see")
    bob = Pages(scene, "bob")
    assert "Update from version 2 to 3" in bob.get()
    for page in (bob.get(), bob.get("versions/?before=2&after=3"), bob.get("versions/?after=2")):
        assert not any(word in page for word in ("taken-out", "/change/", "/rollback/", 'value="cancel"'))
    assert "taken-out" in pages.get("versions/?after=2")
    bob.get("change/?from=2", 403)


def test_no_page_has_the_value_of_a_secret(scene: Scene, pages: Pages) -> None:
    scene.ask("secret/set", Name="KEY", Secret="open-sesame")
    source = text(make_shop_ensemble(make_service(environment=["KEY=${secret:KEY}"])))
    review = pages.post("change/", source=source, base=1).content.decode()
    pages.post("change/", 302, source=source, base=1, apply=1)
    for page in (review, pages.get("settings/"), pages.get("change/"), pages.get("versions/")):
        assert "${secret:KEY}" in page and "open-sesame" not in page
    assert "open-sesame" not in pages.get() + pages.get("details/")


def test_move_page_offers_other_sites_only_to_users_who_may_see_them(scene: Scene, pages: Pages) -> None:
    Peer.objects.create(did="did:key:z6MkLab", name="the lab")
    assert "the lab" not in pages.get("move/")
    scene.key = scene.ask("new", scene.root, Ensemble=make_shop_ensemble(), Name="other")["EnsembleID"]
    scene.work()
    assert "the lab" in Pages(scene, "root").get("move/")


def test_a_move_is_reviewed_followed_and_cancelled(scene: Scene, pages: Pages) -> None:
    Volume.objects.create(
        node=scene.node, owner=scene.alice, folder="f", name="shop_data", mounted_at=timezone.now()
    )
    there = factories.make_node()
    Node.objects.filter(pk=there.pk).update(name="<there>")
    assert "&lt;there&gt;" in pages.get("move/")
    assert "Not moved: " in pages.post("move/", 404, to="nowhere").content.decode()
    assert "shop_data" in pages.post("move/", to=there.peer_id).content.decode()
    assert scene.row.update is None
    pages.post("move/", 302, to=there.peer_id, move=1)
    scene.work()
    assert "Cancel the move" in pages.get()
    pages.post("update/", 302, act="cancel")
    scene.work()
    assert 'id="move"' not in pages.get()
    assert scene.history() == [(1, "up")]


def test_service_card_links_to_a_form_that_edits_ports_and_volumes(scene: Scene, pages: Pages) -> None:
    assert "change/?only=web" in pages.get()
    form = pages.get("change/?only=web")
    assert 'id="source"' not in form and "service.db-" not in form
    sent = {"source": scene.row.source, "base": 1, "only": "web"}
    wrong = pages.post("change/", 400, **sent, **field("ports", "", "eighty")).content.decode()
    assert "such as 8080" in wrong and 'id="source"' not in wrong
    review = pages.post(
        "change/", **sent, **field("ports", "", "20080:80") | field("volumes", "", "up:/up:ro")
    )
    made = parse_ensemble(review.context["draft"].text).require_ensemble()
    assert [(one.public, one.private) for one in made.find_allocation_node("web").ports] == [(20080, 80)]
    assert [(one.src, one.read_only) for one in made.allocations["web"].volumes] == [("up", True)]
    assert "Public ports</strong>" in review.text and "Volume at /up</strong>" in review.text


@pytest.mark.parametrize("name_in_file", ["", "name: other\n"], ids=["named by its folder", "named by -p"])
def test_unchanged_compose_file_keeps_its_volume(scene: Scene, name_in_file: str) -> None:
    compose = "services: {db: {image: 'db:1', cpus: 0.1, volumes: ['data:/data']}}\nvolumes: {data: }\n"
    scene.key = scene.ask("new", Ensemble=f"name: shop\n{compose}", Name="production")["EnsembleID"]
    scene.work()
    shown = Pages(scene).post("change/", source=name_in_file + compose, base=1)
    db = parse_ensemble(shown.context["draft"].text).require_ensemble().allocations["db"]
    assert [volume.src for volume in db.volumes] == ["shop_data"]


COMPOSE = """\
# The shop
services:
  web:
    image: web:1  # the front
    cpus: 0.1
    environment:
      HOME_PAGE: ${PAGE:-index}
"""


def get_editor_text(pages: Pages, query: str = "") -> str:
    return pages.client.get(f"{pages.base}change/{query}").context["source"]


@pytest.mark.parametrize("is_pinned", [False, True])
def test_change_shows_the_own_compose_file_also_after_edits(scene: Scene, is_pinned: bool) -> None:
    peer = Node.objects.first().peer_id if is_pinned else ""
    scene.key = scene.ask("new", Ensemble=COMPOSE, Name="shop", On=peer)["EnsembleID"]
    scene.work()
    pages = Pages(scene)
    assert get_editor_text(pages) == COMPOSE
    assert get_editor_text(pages, "?translation=1") == scene.row.source and "The shop" not in scene.row.source

    form = field("variables", "HOME_PAGE=index", "HOME_PAGE=index\nPRICE=5$")
    review = pages.post("change/", source=COMPOSE.replace("web:1", "web:2"), base=1, **form)
    pages.post("change/", 302, source=review.context["draft"].shown, base=1, apply=1)
    scene.work()
    scene.ask("update/scale", ID=scene.key, Replicas={"web": 2})
    shown = get_editor_text(pages)
    assert all(part in shown for part in ("web:2  # the front", "${PAGE:-index}", "5$$", "replicas"))
    assert {node.peer for node in parse_ensemble(scene.row.source).written.nodes.values()} == {peer}


@pytest.mark.parametrize("is_from_older_release", [False, True])
def test_rollback_brings_back_the_compose_file(scene: Scene, is_from_older_release: bool) -> None:
    scene.key = scene.ask("new", Ensemble=COMPOSE, Name="shop")["EnsembleID"]
    scene.work()
    pages = Pages(scene)
    pages.post("change/", 302, source=COMPOSE + "    user: nobody\n", base=1, apply=1)
    scene.work()

    def assert_only_the_user_is_removed(path: str) -> None:
        page = pages.client.get(pages.base + path)
        assert (page.context["text"].added, page.context["text"].removed) == (0, 1)
        assert "${PAGE:-index}" in page.text

    rollback = reverse("deployment-rollback", args=[scene.key, 1]).removeprefix(pages.base)
    assert_only_the_user_is_removed(rollback)
    pages.post(rollback, 302, base=2, apply=1)
    scene.work()
    if is_from_older_release:
        Version.objects.filter(number=3).update(compose_file=None)
    assert get_editor_text(pages) == COMPOSE
    assert_only_the_user_is_removed("versions/")
    assert "# The shop" in pages.get("versions/?after=1")
    scene.ask("update/scale", ID=scene.key, Replicas={"web": 2})
    # It no longer depends on earlier versions, which are deleted in time.
    assert scene.row.version.compose_file == COMPOSE


def test_change_shows_the_translation_of_a_file_that_needs_local_values(scene: Scene) -> None:
    compose = COMPOSE + "    user: ${OWNER:-root}\n"
    translation = translate_compose(compose, project="shop", environ={"OWNER": "local"}).text
    scene.key = scene.ask("new", Ensemble=attach_compose_file(translation, compose))["EnsembleID"]
    assert get_editor_text(Pages(scene)) == translation
    assert 'id="translation-note"' in Pages(scene).get("change/")
