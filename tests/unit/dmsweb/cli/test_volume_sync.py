"""Which volume `volumes sync` and `volumes fill` write to."""

from types import SimpleNamespace

from dmsweb.client.volumes.lookup import CREATE, get_or_create_volume
from node.actors.invocation import invoke
from node.models import Volume


def test_unqualified_volume_name_never_selects_a_volume_of_another_user(people, monkeypatch):
    monkeypatch.setattr("deployments.volumes.selectors.can_see_all_deployments", lambda identity: True)
    me = people.identity("charlie")
    bobs = Volume.objects.create(node=people.node, owner=people.identity("bob"), folder="b", name="data")

    def call(path, payload):
        if path == CREATE:
            made = Volume.objects.create(node=people.node, owner=me, folder="c", name=payload["Name"])
            return {"ID": made.pk, "Name": made.name, "Node": "here"}
        return invoke(identity=me, path=path, payload=payload, source="cli").wire()

    session = SimpleNamespace(call=call, get=lambda path: {"did": me.did}, output=SimpleNamespace(log=print))
    assert get_or_create_volume(session, {"Name": "bob/data"})["ID"] == bobs.pk
    new, again = (get_or_create_volume(session, {"Name": "data"})["ID"] for _ in range(2))
    assert new == again != bobs.pk
