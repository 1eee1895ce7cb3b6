"""Settings from the environment: one preset for the deadlines of the original."""

import pytest

from capabilities.config.numbers import Numbers


def test_original_deadlines_preset_can_be_overridden_per_setting() -> None:
    numbers = Numbers.from_environment({"DMS_DEADLINES": "original", "DMS_RESTORE_RUNNING_S": "7"})
    assert (numbers.deployment_min_time_s, numbers.restore_committing_s) == (59, 60)
    assert (numbers.restore_provisioning_s, numbers.restore_running_s) == (60, 7)
    assert Numbers.from_environment({}).restore_provisioning_s == 0
    with pytest.raises(ValueError, match="unset it, or write original"):
        Numbers.from_environment({"DMS_DEADLINES": "old"})


@pytest.mark.parametrize(
    ("former", "present"),
    [
        ("DMS_ONBOARD_MAX_SHARE_PERCENT", "DMS_ONBOARD_MAX_PERCENT"),
        ("DMS_SHARE_LOST_S", "DMS_PART_LOST_S"),
        ("DMS_SHARES_AT_ONCE", "DMS_PARTS_AT_ONCE"),
    ],
)
def test_former_variable_is_refused_unless_the_present_one_is_set(former: str, present: str) -> None:
    with pytest.raises(ValueError, match=f"{former} is now called {present}"):
        Numbers.from_environment({former: "70"})
    numbers = Numbers.from_environment({former: "70", present: "80"})
    assert getattr(numbers, present.removeprefix("DMS_").lower()) == 80


def test_address_of_a_service_called_share_is_no_former_variable() -> None:
    assert vars(Numbers.from_environment({"DMS_SHARE_HOST": "db", "DMS_SHARE_PORT_80": "8080"})) == {}
