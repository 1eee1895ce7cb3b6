"""The commands that invite, list and revoke computers."""

import pytest

from dmsweb.accounts.computer.registrations import register_computer
from node.guests.rules import ACCOUNT_LINK_OFFERS
from node.models import Computer, Invitation
from node.peers.rules.invitations import InvitationLink
from tests.support.guest_accounts import make_guest_account

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("endpoint")]
REMOTE = "--url https://dms.example.org --token secret"


def parse_first_line(output):
    return InvitationLink.parse(output.splitlines()[0])


def test_only_a_pool_link_is_offered_for_laptops(dms):
    assert "laptop" in dms("machines invite --pool")
    assert "laptop" not in dms("machines invite --pool --shared")


def test_link_for_a_computer_is_for_the_callers_account(dms, people):
    assert parse_first_line(dms("machines invite --computer")).offers == ACCOUNT_LINK_OFFERS
    assert Invitation.objects.get().account == people.identity("alice")
    assert "--computer takes only" in dms("machines invite --computer --pool", code=2)


def test_guest_needs_no_option_to_invite_a_computer(dms, people, monkeypatch):
    guest = make_guest_account()
    monkeypatch.setattr(type(people), "lena", guest.user, raising=False)
    dms.person = "lena"
    assert "the account lena" in dms(f"machines invite {REMOTE}")
    assert Invitation.objects.get().account == guest


def test_people_invite_prints_a_link_for_a_computer_only_on_request(dms):
    assert parse_first_line(dms(f"people invite --computer {REMOTE}")).offers == ACCOUNT_LINK_OFFERS
    assert "/invited/" in dms(f"people invite {REMOTE}").splitlines()[0]
    assert Invitation.objects.count() == 1


def test_computers_are_listed_and_revoked(dms):
    computer = register_computer(make_guest_account(), "ab" * 32, "air")
    assert dms("people computers list").splitlines()[-1].split()[:4] == [
        str(computer.pk),
        "air",
        "lena",
        "(guest)",
    ]
    assert dms(f"people computers revoke {computer.pk}") == "revoked the computer air of lena\n"
    assert not Computer.objects.exists()
