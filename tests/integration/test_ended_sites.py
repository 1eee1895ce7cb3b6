"""Three sites that know each other: one ends another, which the third goes on to know, and invites it again later."""

from pathlib import Path

from tests.support.multisite.ended_sites import check_end_and_new_invitation
from tests.support.testbed import Bed


def test_removed_site_stays_out_although_a_third_site_knows_both(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    check_end_and_new_invitation(one, three, two, tmp_path)
