"""An offer on a PC with a screen puts its owner first."""

from types import SimpleNamespace

import click
import pytest

from deployments.lending.views import build_lending_banner
from dmsweb import home
from dmsweb.cli.machines import machine as machine_commands
from node.firewall.rules.policy import FirewallVerification
from node.firewall.services import record_firewall_verification
from node.machines.forms import OnboardForm
from node.machines.rules.desktop import AUTOSTART_NOTE, WSL_GAME_NOTE
from tests.support.gpus.machines import GAMING_PC, MACHINES
from workers.probes.screen import has_screen

pytestmark = pytest.mark.ci
ONBOARD = "/dms/node/onboarding/onboard"


@pytest.mark.parametrize(
    ("machine", "choices", "expected"),
    [
        ("gaming PC", {}, True),
        ("WSL2", {}, True),
        ("gaming PC", {"Interruptible": False}, False),
        ("gaming PC", {"NoGPU": True}, False),
        ("eight-card server", {}, False),
    ],
)
def test_first_offer_on_a_pc_with_a_screen_is_interruptible_with_a_note(pc, machine, choices, expected):
    pc.install(MACHINES[machine])
    pc.onboard(NoGPU=True, Provisional=True)
    notes = pc.invoke(ONBOARD, **choices).get("notes") or []
    assert pc.node.preferences.get("interruptible", False) is expected
    assert any(note.startswith("interruptible:") for note in notes) is expected
    assert (WSL_GAME_NOTE in notes) is (machine == "WSL2")


def test_existing_offer_does_not_become_interruptible(pc):
    pc.install(MACHINES["two unlike cards"])
    pc.onboard(NoGPU=True)
    pc.install(GAMING_PC)
    assert "guests stay on a GPU while you play" in pc.invoke(ONBOARD, GPUs="all")["notes"][0]
    assert pc.node.preferences == {}
    initial = OnboardForm(node=pc.node).initial
    assert (initial["interruptible"], initial["keep_awake"]) == (False, False)


@pytest.mark.parametrize("is_ticked", [True, False])
def test_form_proposes_both_switches_and_stores_the_choice(pc, is_ticked):
    initial = OnboardForm(node=pc.node).initial
    assert (initial["interruptible"], initial["keep_awake"]) == (True, True)
    form = OnboardForm(initial | {"interruptible": is_ticked, "keep_awake": is_ticked}, node=pc.node)
    assert form.is_valid()
    assert ("--not-interruptible --no-keep-awake" in form.command()) is not is_ticked
    pc.onboard(**form.payload())
    assert pc.node.preferences.get("interruptible", False) is is_ticked
    assert pc.node.preferences["keep_awake"] is is_ticked


@pytest.mark.parametrize("answer", [True, False])
def test_owner_is_asked_once_whether_work_keeps_the_pc_awake(pc, monkeypatch, answer):
    questions, lines = [], []

    def confirm(question, **_):
        questions.append(question)
        return answer if "awake" in question else True

    session = SimpleNamespace(
        json=False,
        output=SimpleNamespace(log=lines.append),
        call=lambda path, request=None: pc.invoke(path, **request or {}),
    )
    monkeypatch.setattr(click, "confirm", confirm)
    monkeypatch.setattr(machine_commands, "can_prompt", lambda session: True)
    machine_commands.propose_onboarding(session)
    machine_commands.propose_onboarding(session)
    assert sum("awake" in question for question in questions) == 1
    assert any("not even when you ask it to" in line for line in lines)
    assert pc.node.preferences == {"interruptible": True, "keep_awake": answer}


@pytest.mark.parametrize("machine", ["WSL2", "eight-card server"])
def test_owner_is_not_asked_where_the_sleep_inhibitor_has_no_effect(pc, machine):
    pc.install(MACHINES[machine])
    assert not pc.invoke(ONBOARD).get("ask_keep_awake")
    assert [field.name for field in OnboardForm(node=pc.node).list_switches()] == ["interruptible"]


def test_pc_that_stays_awake_can_be_taken_back_without_a_pool(pc, people):
    pc.onboard()
    assert not build_lending_banner(people.identity("alice"), pc.node)
    pc.onboard(KeepAwake=True)
    assert build_lending_banner(people.identity("alice"), pc.node)


def test_offer_says_that_a_failing_firewall_declines_guests(pc, settings):
    settings.FIREWALL = True
    record_firewall_verification(
        pc.node, FirewallVerification(False, "this machine lacks the package nftables")
    )
    assert "lacks the package nftables, so the machine declines" in " ".join(pc.invoke(ONBOARD)["notes"])


def test_only_the_first_offer_names_autostart(pc, monkeypatch, tmp_path):
    monkeypatch.setattr(home, "SYSTEMD", tmp_path)
    assert AUTOSTART_NOTE in pc.invoke(ONBOARD)["notes"]
    assert AUTOSTART_NOTE not in pc.invoke(ONBOARD)["notes"]


@pytest.mark.parametrize(
    ("vendor", "status", "expected"),
    [("0x1002", "connected", True), ("0x8086", "disconnected", False), ("0x1a03", "connected", False)],
    ids=["Radeon", "no cable", "management controller"],
)
def test_screen_is_found_on_the_connector_of_a_gpu(monkeypatch, tmp_path, vendor, status, expected):
    monkeypatch.setenv("DMS_GPU_ROOT", str(tmp_path))
    for name, text in {"card0/device/vendor": vendor, "card0-HDMI-A-1/status": status}.items():
        file = tmp_path / "sys/class/drm" / name
        file.parent.mkdir(parents=True)
        file.write_text(f"{text}\n")
    assert has_screen([]) is expected
