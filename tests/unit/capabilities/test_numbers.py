"""Settings from the environment: one preset for the deadlines of the original."""

from __future__ import annotations

import pytest

from capabilities.config.numbers import Numbers


def test_original_deadlines_preset_can_be_overridden_per_setting() -> None:
    numbers = Numbers.from_environment({"DMS_DEADLINES": "original", "DMS_RESTORE_RUNNING_S": "7"})
    assert (numbers.deployment_min_time_s, numbers.restore_committing_s) == (59, 60)
    assert (numbers.restore_provisioning_s, numbers.restore_running_s) == (60, 7)
    assert Numbers.from_environment({}).restore_provisioning_s == 0
    with pytest.raises(ValueError, match="unset it, or write original"):
        Numbers.from_environment({"DMS_DEADLINES": "old"})


def test_deprecated_variable_applies_only_while_the_new_one_is_unset() -> None:
    former = {"DMS_ONBOARD_MAX_SHARE_PERCENT": "70"}
    assert Numbers.from_environment(former).onboard_max_percent == 70
    assert Numbers.from_environment(former | {"DMS_ONBOARD_MAX_PERCENT": "80"}).onboard_max_percent == 80
