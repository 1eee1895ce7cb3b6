"""Addresses, keep rules, the choice of a snapshot, and restic's faults."""

import random
import re
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from capabilities.rules.refusal import Refusal
from node.backups.rules import (
    KeepPolicy,
    ListedSnapshot,
    RepositoryAddress,
    RepositoryKind,
    RepositoryLocation,
    SnapshotTags,
    build_restic_refusal,
    parse_repository_address,
    parse_ssh_host_key,
    select_site_snapshot,
    select_snapshots_to_keep,
)

NOW = datetime(2026, 3, 18, 12, tzinfo=UTC)
USUAL = KeepPolicy(7, 4, 6, timedelta(hours=48))
NIGHTS = [NOW - timedelta(days=days, hours=9) for days in range(400)]
ADDRESSES = {
    "/mnt/my disk/../dms/": RepositoryAddress(RepositoryKind.FOLDER, "/mnt/dms"),
    "s3:https://s3.example.org/bucket/dms": RepositoryAddress(
        RepositoryKind.S3, "bucket/dms", "s3.example.org"
    ),
    "s3:http://[::1]:9000/bucket": RepositoryAddress(RepositoryKind.S3, "bucket", "::1", 9000),
    "sftp://kim@nas:2222//srv/dms": RepositoryAddress(RepositoryKind.SFTP, "/srv/dms", "nas", 2222, "kim"),
    "sftp:kim@nas:dms": RepositoryAddress(RepositoryKind.SFTP, "dms", "nas", 0, "kim"),
}


@pytest.mark.parametrize("text", ADDRESSES)
def test_repository_address_is_parsed_in_restic_notation(text):
    assert parse_repository_address(text) == ADDRESSES[text]


@pytest.mark.parametrize(
    "text",
    ["", "backups", "rclone:x:y", "s3:https://kim:hidden@host/b", "sftp://kim@-oX/a", "sftp://k@h:99999/a"],
)
def test_unsupported_address_is_refused_without_echoing_it(text):
    with pytest.raises(Refusal) as refused:
        parse_repository_address(text)
    assert "hidden" not in str(refused.value.to_problem()) and "s3:https://HOST/BUCKET" in refused.value.hint


def test_address_cannot_inject_an_ssh_option_or_command():
    chance, read = random.Random(38), 0
    for _ in range(5000):
        letters = list(chance.choice(list(ADDRESSES)))
        for _ in range(chance.randint(1, 3)):
            letters.insert(chance.randrange(len(letters) + 1), chance.choice("-;$`'\" \n\0@:/[]*aé1"))
        try:
            address = parse_repository_address("".join(letters))
        except Refusal:
            continue
        read += 1
        assert all(re.fullmatch(r"([\w:][\w.:-]*)?", one, re.ASCII) for one in (address.host, address.user))
    assert read > 500


@pytest.mark.parametrize("pair", [("", ""), ("access", ""), ("", "secret"), ("access", " ")])
def test_s3_repository_is_refused_without_both_keys(pair):
    with pytest.raises(Refusal, match="access key and its secret key"):
        RepositoryLocation("s3:http://127.0.0.1:9/bucket", "key", *pair).validate()


def test_host_key_is_parsed_from_ssh_keyscan_output():
    assert (
        parse_ssh_host_key("# nas:22 SSH-2.0\nnas ssh-ed25519 AAAAC3Nz+/= root@nas\n")
        == "ssh-ed25519 AAAAC3Nz+/="
    )


def test_nightly_backups_thin_out_to_days_weeks_and_months():
    days = sorted(
        f"{at:%m-%d}" for at in select_snapshots_to_keep(NIGHTS, USUAL, now=NOW, zone=UTC, ended=False)
    )
    assert days == [
        *("01-31", "02-28", "03-01", "03-08"),
        *(f"03-{day}" for day in range(12, 19)),
        *("10-31", "11-30", "12-31"),
    ]


def test_long_pause_or_wrong_clock_prunes_no_additional_snapshots():
    later = select_snapshots_to_keep(NIGHTS, USUAL, now=NOW + timedelta(days=3000), zone=UTC, ended=False)
    assert later == select_snapshots_to_keep(NIGHTS, USUAL, now=NOW, zone=UTC, ended=False)


def test_backups_of_a_deleted_volume_expire_after_the_longest_keep_rule():
    left = [
        select_snapshots_to_keep(NIGHTS, USUAL, now=NOW + timedelta(days=days), zone=UTC, ended=True)
        for days in (185, 186)
    ]
    assert left == [{NIGHTS[0]}, set()]


def test_daily_keep_rule_uses_the_time_zone_of_the_schedule():
    times, keep = [NOW - timedelta(hours=hours) for hours in (11, 13)], KeepPolicy(7, 0, 0, timedelta())
    counts = [
        len(select_snapshots_to_keep(times, keep, now=NOW, zone=zone, ended=False))
        for zone in (UTC, ZoneInfo("Asia/Tokyo"))
    ]
    assert counts == [2, 1]


def test_the_newest_backup_always_stays_and_a_second_pruning_deletes_nothing():
    chance = random.Random(38)
    for _ in range(300):
        times = [NOW - timedelta(hours=chance.expovariate(1 / 900)) for _ in range(chance.randint(1, 80))]
        keep = KeepPolicy(*(chance.randint(0, 5) for _ in range(3)), timedelta(hours=chance.randint(0, 99)))
        staying = select_snapshots_to_keep(times, keep, now=NOW, zone=UTC, ended=False)
        assert max(times) in staying
        assert select_snapshots_to_keep(list(staying), keep, now=NOW, zone=UTC, ended=False) == staying


def test_restore_picks_the_newest_snapshot_and_refuses_an_ambiguous_site():
    old, new = (
        ListedSnapshot(name, "site", NIGHTS[age], SnapshotTags("did:a"))
        for name, age in (("aa", 2), ("ab", 1))
    )
    listed = [
        old,
        new,
        ListedSnapshot("c", "data", NOW, SnapshotTags("did:a", name="data")),
        ListedSnapshot("d", "etc", NOW, SnapshotTags()),
    ]
    assert (select_site_snapshot(listed), select_site_snapshot(listed, "aa")) == (new, old)
    for more, wanted in (
        ([], "a"),
        ([], "c"),
        ([ListedSnapshot("e", "site", NOW, SnapshotTags("did:b"))], ""),
    ):
        with pytest.raises(Refusal) as refused:
            select_site_snapshot(listed + more, wanted)
        assert "--list" in refused.value.hint


def test_restic_error_is_stripped_of_credentials():
    location = RepositoryLocation("s3:http://127.0.0.1:9/bucket", "the-key", "the-access", "the-secret")
    said = '{"message_type":"exit_error","code":1,"message":"Fatal: odd: the-key the-access the-secret"}'
    assert build_restic_refusal(said, location).detail == "restic failed: odd: *** *** ***"
