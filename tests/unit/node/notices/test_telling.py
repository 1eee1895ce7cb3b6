"""A cause is one notice for each person whom it concerns."""

from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.services import create_user, set_user_active
from node.models import Notice
from node.notices.rules import Kind
from node.notices.services import (
    mark_cause_resolved,
    mark_causes_resolved_except,
    notify_operators,
    notify_person,
)


def told() -> list[tuple[str, str]]:
    return sorted(Notice.objects.values_list("to__name", "title"))


def test_same_cause_notifies_each_person_once(people):
    for name in ("bob", "bob", "alice"):
        notify_person(people.identity(name), Kind.FAILED, key="k" * 500, title="web\nhas failed")
    assert told() == [("alice", "web has failed"), ("bob", "web has failed")]


def test_identity_without_an_account_gets_no_notice(people):
    notify_person(people.node.identity, Kind.FAILED, key="a", title="failed")
    notify_person(None, Kind.FAILED, key="a", title="failed")
    assert told() == []


def test_only_active_operators_and_admins_get_site_notices(people):
    create_user("olga", role="operator")
    set_user_active(create_user("gone", role="operator"), False)
    assign_role(create_user("former", role="operator"), "viewer")
    notify_operators(Kind.NODE_LOST, key="n1", title="lost")
    assert told() == [("alice", "lost"), ("olga", "lost")]


def test_cause_that_recurs_after_being_resolved_creates_a_new_notice(people):
    def sweep(title: str) -> None:
        for key in ("disk:a", "disk:b", "disk:c", "home"):
            notify_operators(Kind.DISK_FULL, key=key, title=f"{title} {key}")

    sweep("first")
    mark_cause_resolved(Kind.DISK_FULL, key="disk:a")
    mark_causes_resolved_except(Kind.DISK_FULL, keys=["disk:c"], prefix="disk:")
    sweep("again")
    assert [title for _, title in told() if "again" in title] == ["again disk:a", "again disk:b"]


def test_a_repeated_cause_costs_one_query(people, django_assert_num_queries):
    notify_operators(Kind.NODE_LOST, key="n1", title="lost")
    with django_assert_num_queries(1):
        notify_operators(Kind.NODE_LOST, key="n1", title="lost")
