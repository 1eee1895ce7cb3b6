"""The difference between two ensembles, and how the command line prints it."""

from dataclasses import asdict
from typing import Any

import pytest

from deployments.updates.rules.difference import Difference, add_downtime_reasons, diff_ensembles, diff_fields
from dmsweb.cli.updates.differences import format_difference_lines
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service, make_shop_ensemble


def between(before: dict[str, Any], after: dict[str, Any]) -> Difference:
    old, new = (factories.parse_or_refuse(one)[0] for one in (before, after))
    return add_downtime_reasons(diff_ensembles(old, new), new, {})


def lines(before: dict[str, Any], after: dict[str, Any]) -> list[str]:
    return list(format_difference_lines(asdict(between(before, after))))


def test_each_changed_field_is_listed_with_old_and_new_value() -> None:
    old = make_service(environment=["A=1", "B=2", "C=3"], cmd=["run", "a b"], more={"max_runtime": "1h"})
    new = make_service(
        "web:2", environment=["A=1", "B=", "D=4"], cmd=["run", "c"], more={"max_runtime": "2h"}
    )
    new["resources"]["ram"]["size"] = "1GiB"
    after = make_shop_ensemble(new, cache=make_service()) | {"metadata": {"name": "shop", "stage": "live"}}
    assert sorted(lines(make_shop_ensemble(old, queue=make_service()), after)) == sorted(
        [
            "~ web changes",
            "    image: web:1 -> web:2",
            "    cmd: run 'a b' -> run c",
            '    environment.B: 2 -> ""',
            "    environment.C: removed, 3",
            "    environment.D: added, 4",
            "    resources.ram.size: 256 MiB -> 1 GiB",
            "    max_runtime: 1 h -> 2 h",
            "+ cache comes",
            "- queue goes",
            "= db stays",
            "~ metadata.stage: added, live",
        ]
    )


@pytest.mark.parametrize(
    "params",
    [
        {"environment": ["POSTGRES_PASSWORD=hunter2"]},
        {"environment": ["secret=hunter2"]},
        {"environment": ["DATABASE_URL=postgres://app:hunter2@db/app"]},
        {"environment": ["DSN=host=db password=hunter2"]},
        {"environment": ["API_KEY=hunter2${secret:REST}"]},
        {"cmd": ["redis-server", "--requirepass", "hunter2"]},
        {"files": [{"path": "/app.conf", "content": "hunter2"}]},
        {"registry_login": {"username": "a", "password": "hunter2"}},
        {"build": {"context": "0" * 64, "args": {"NPM_TOKEN": "hunter2"}}},
        {"more": {"keys": [{"type": "ssh", "file": "ssh-rsa hunter2"}]}},
    ],
)
def test_secret_looking_field_is_listed_without_its_value(params: dict[str, Any]) -> None:
    for found in (
        between(make_shop_ensemble(), make_shop_ensemble(make_service(**params))),
        between(make_shop_ensemble(make_service(**params)), make_shop_ensemble()),
    ):
        assert found.allocations[0].members
        assert "hunter2" not in repr(found)


def test_the_name_of_a_secret_is_shown() -> None:
    before, after = (
        make_shop_ensemble(make_service(environment=[f"PASSWORD=${{secret:{name}}}"])) for name in "AB"
    )
    assert "    secret_environment.PASSWORD: ${secret:A} -> ${secret:B}" in lines(before, after)


def test_public_port_causes_downtime_unless_the_order_is_start_first() -> None:
    def public(web: Any) -> dict[str, Any]:
        tree = make_shop_ensemble(web)
        tree["nodes"]["here"]["ports"] = [{"public": 8080, "private": 80, "allocation": "web"}]
        return tree

    def gap(**update: str) -> tuple[str, str]:
        more = {"update": update} if update else {}
        web = between(public(make_service(more=more)), public(make_service("web:2", more=more))).allocations[
            0
        ]
        return web.gap, web.hint

    assert gap() == ("only one instance can hold its public port", "`order: start-first` avoids it")
    assert gap(order="start-first") == ("", "")
    assert gap(order="stop-first") == ("its order is stop-first", "")


def test_the_order_of_allocations_is_no_difference() -> None:
    tree = make_shop_ensemble()
    turned = factories.make_ensemble(dict(reversed(tree["allocations"].items())), metadata=tree["metadata"])
    assert not between(tree, turned)


def test_difference_of_a_long_text_shows_the_changed_word() -> None:
    (member,) = diff_fields(*({"cmd": f"{'word ' * 100}{last} end"} for last in ("old", "new")))
    assert member.before.endswith("word old end") and member.after.endswith("word new end")
    assert len(member.after) < 100


def test_new_egress_is_named_as_the_cause_of_a_replacement() -> None:
    before = make_shop_ensemble(make_service())
    difference = between(before, before | {"egress": "none"})
    assert {item.causes for item in difference.allocations} == {("the deployment's egress differs",)}
