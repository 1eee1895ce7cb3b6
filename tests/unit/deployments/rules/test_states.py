"""The table of arrows says what the design says."""

import re

from django.conf import settings

from deployments.models import Allocation, Deployment
from deployments.rules import states


def test_transition_table_covers_every_status() -> None:
    assert set(states.TRANSITIONS) == set(Deployment.Status)
    assert set(states.ALLOCATION_TRANSITIONS) == set(Allocation.Status)


def test_each_transition_in_the_design_page_is_in_the_table() -> None:
    picture = (settings.BASE_DIR / "docs/pictures/status.svg").read_text()
    drawn = re.findall(r"<title>(\w+)&#45;&gt;(\w+)</title>", picture)
    assert {name for arrow in drawn for name in arrow} == set(states.TRANSITIONS)
    assert [(source, target) for source, target in drawn if target not in states.TRANSITIONS[source]] == []


def test_an_ended_deployment_can_only_start_again() -> None:
    assert {states.COMPLETED, states.FAILED} == states.TERMINAL
    for state in states.TERMINAL:
        assert not states.TRANSITIONS[state] & (states.TERMINAL | {states.SHUTTING_DOWN})


def test_each_unfinished_state_can_be_shut_down_or_is_shutting_down() -> None:
    for state in states.UNFINISHED - {states.SHUTTING_DOWN}:
        assert states.SHUTTING_DOWN in states.TRANSITIONS[state], state


def test_every_state_is_reachable_and_every_unfinished_one_can_end() -> None:
    reached, frontier = {states.PREPARING}, [states.PREPARING]
    while frontier:
        for following in states.TRANSITIONS[frontier.pop()]:
            if following not in reached:
                reached.add(following)
                frontier.append(following)
    assert reached == set(states.TRANSITIONS)
    for state in states.UNFINISHED:
        assert _ends(state, set())


def _ends(state: str, seen: set[str]) -> bool:
    if state in states.TERMINAL:
        return True
    return any(_ends(following, seen | {state}) for following in states.TRANSITIONS[state] - seen)
