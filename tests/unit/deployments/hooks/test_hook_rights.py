"""A hook can do no more than its maker, and nothing shows its secret again."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta

import pytest
from django.apps import apps
from django.test import Client
from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.services import apply_api_scope
from capabilities.token.rules.api_scope import ApiTokenScope
from deployments.formats.bundle import Bundle
from deployments.formats.repository import Repository
from deployments.models import Hook, Sharing
from deployments.uploads.services import get_upload_store
from node.logger.rules.lines import redact_credentials
from tests.support.deployments.hooks import TOKEN, HookedDeployment
from tests.support.deployments.scene import make_service, make_shop_ensemble
from tests.support.git_server import run_git

pytestmark = pytest.mark.ci


def shared(hooked: HookedDeployment) -> None:
    hooked.scene.ask("share", ID=hooked.scene.key, With="bob", Level="manage")


def test_only_the_newest_hook_url_works_and_only_with_post(hooked: HookedDeployment) -> None:
    scene, first = hooked.scene, hooked.path
    assert scene.refusal("update/hook/new", ID=scene.key).code == "hook_exists"
    hooked.hook("renew")
    assert (Client().post(first).status_code, Client().get(hooked.path).status_code) == (404, 405)
    assert (hooked.call().status_code, len(hooked.calls())) == (202, 1)
    scene.ask("update/hook/remove", ID=scene.key)
    assert hooked.call().status_code == 404
    assert scene.refusal("update/hook/renew", ID=scene.key).code == "no_hook"


def test_hook_secret_and_token_appear_in_no_row_or_log(hooked: HookedDeployment) -> None:
    hooked.commit("second")
    hooked.push()
    hooked.sweep()
    ours = (one for one in apps.get_models() if one._meta.app_label in ("deployments", "capabilities"))
    stored = str([list(model._default_manager.values()) for model in ours])
    secret = hooked.path.rpartition("/")[2]
    assert secret not in stored + redact_credentials(f'"POST {hooked.path} HTTP/1.1" 202')
    assert TOKEN not in stored
    assert AuditEntry.objects.get(source="hook").actor == hooked.scene.alice.did


def close(person: Identity) -> None:
    assert person.user is not None
    person.user.is_active = False
    person.user.save()


ENDS: dict[str, Callable[[HookedDeployment], object]] = {
    "share": lambda hooked: Sharing.objects.update(level="use"),
    "role": lambda hooked: hooked.scene.ask("/dms/user/role", hooked.scene.root, Name="bob", Role="viewer"),
    "maker": lambda hooked: close(hooked.scene.bob),
    "owner": lambda hooked: close(hooked.scene.alice),
    "token": lambda hooked: Hook.objects.update(expires_at=timezone.now()),
}


@pytest.mark.parametrize("end", ENDS)
def test_hook_and_its_waiting_calls_stop_when_the_creator_loses_access(
    hooked: HookedDeployment, end: str
) -> None:
    shared(hooked)
    hooked.scene.ask("secret/set", hooked.scene.bob, Name=hooked.secret, Secret=TOKEN)
    hooked.hook("renew", hooked.scene.bob)
    hooked.commit("second")
    assert hooked.push().status_code == 202
    ENDS[end](hooked)
    hooked.sweep()
    assert hooked.push().status_code == 403
    assert (list(Hook.objects.get().calls.values_list("state", flat=True)), hooked.page()) == (
        ["failed"] * 2,
        "first",
    )


def test_hook_of_a_collaborator_needs_their_own_git_login(hooked: HookedDeployment) -> None:
    shared(hooked)
    hooked.hook("renew", hooked.scene.bob)
    hooked.commit("second")
    hooked.push()
    hooked.sweep()
    assert "there is no public repository" in hooked.calls()[0]["Reason"]
    hooked.scene.ask("secret/set", hooked.scene.bob, Name=hooked.secret, Secret=TOKEN)
    hooked.sweep(later=True)
    assert (hooked.page(), hooked.scene.row.version.author) == ("second", hooked.scene.bob.did)


def test_origin_set_by_a_collaborator_gets_no_login_until_the_hook_is_renewed(
    hooked: HookedDeployment,
) -> None:
    scene = hooked.scene
    run_git(hooked.folder, "checkout", "-qb", "private")
    hooked.commit("not for bob")
    shared(hooked)
    theirs, had = (
        get_upload_store(scene.bob),
        hooked.tree()["allocations"]["web"]["execution"]["files"][0]["bundle"],
    )
    theirs.import_bundle(get_upload_store(scene.alice).root, had)
    claimed = replace(Bundle.parse(theirs.read(had)), origin=Repository(hooked.url, "private"))
    theirs.add_all([claimed.document()])
    theirs.commit_bundle(claimed.digest)
    scene.apply(
        make_shop_ensemble(make_service(files=[{"path": "/site", "bundle": claimed.digest}])), scene.bob
    )
    scene.work()
    hooked.call()
    hooked.sweep()
    assert ("hook renew" in hooked.calls()[0]["Reason"], hooked.page()) == (True, "first")
    hooked.hook("renew")
    hooked.sweep(later=True)
    assert hooked.page() == "not for bob"


def test_api_token_cannot_exceed_its_scope_through_a_hook_or_git_login(hooked: HookedDeployment) -> None:
    scene, until = hooked.scene, timezone.now() + timedelta(days=1)
    alice = Identity.objects.get(pk=scene.alice.pk)
    bound = apply_api_scope(alice, ApiTokenScope(deployment=scene.key))
    assert scene.refusal("update/hook/renew", bound, ID=scene.key).status == 403
    assert "no public repository" in scene.refusal("files/git", bound, Address=hooked.url).detail
    only = apply_api_scope(alice, ApiTokenScope(capabilities=("/dms/node/deployment/update/hook",)))
    assert scene.refusal("update/hook/renew", only, ID=scene.key).status == 403
    hooked.hook("renew", apply_api_scope(alice, ApiTokenScope(until=until)))
    assert Hook.objects.get().expires_at == until
