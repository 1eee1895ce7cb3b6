"""The parser of progress bars, against recorded output and against tqdm's own formatter."""

import random
from datetime import UTC, datetime

import pytest
from tqdm import tqdm

from deployments.jobs.rules.progress import (
    ProgressBar,
    describe_progress,
    dump_progress_bar,
    find_newest_bar,
    load_progress_bar,
    parse_progress_bar,
)
from tests.support.recorded_output import read_recorded_output

NOW = datetime(2026, 1, 1, tzinfo=UTC)
SECOND_NS = 1_000_000_000


def find_bar(output: bytes) -> ProgressBar:
    bar = find_newest_bar([(0, 2, output)], NOW)
    assert bar is not None, output
    return bar


def test_each_style_of_recorded_tqdm_is_described_as_it_reports() -> None:
    bars = [find_bar(line) for line in read_recorded_output("tqdm_styles").split(b"\n") if line]
    assert [(bar.description, bar.percent, describe_progress(bar, is_running=True)) for bar in bars] == [
        ("", 100, "2 of 2 · 84.11 it/s"),
        ("ascii", 100, "2 of 2 · 84.04 it/s"),
        ("green: a|b", 100, "2 of 2 · 72.03 it/s"),
        ("no total", None, "2 it · 84.16 it/s"),
        ("model.bin", 0, "1.2M of 3.4GB · 11.7MB/s · 4 min left"),
        ("stream", None, "45.6kB · 453kB/s"),
        ("slow", 0, "1 of 5,000 batch · 1.2 s/batch · 1 h 40 min left"),
        ("narrow", 30, "3 of 10 · 29.85 it/s"),
    ]
    assert bars[6].postfix == "loss=0.25, shape=[1, 2]"


def test_recorded_lightning_has_a_bar_in_each_state() -> None:
    output = read_recorded_output("lightning")
    assert all(find_bar(b"\r" + state) for state in output.split(b"\r") if b"[0" in state)
    last = find_bar(output)
    assert (last.description, last.done, last.total, last.percent) == ("Epoch 1", 3, 3, 100)
    assert "val_loss=" in last.postfix


def test_recorded_lightning_with_rich_has_the_bars_of_training_and_validation() -> None:
    output = read_recorded_output("lightning_rich")
    bars = [find_newest_bar([(0, 1, output[:end])], NOW) for end in range(0, len(output), 100)]
    assert {(bar.description, bar.total) for bar in bars if bar} >= {("Epoch 0/1", 3), ("Epoch 1/1", 3)}
    last = find_bar(output)
    assert (last.description, last.done, last.percent) == ("Epoch 1/1", 3, 100)
    assert "val_loss: " in last.postfix


def test_recorded_keras_has_its_epoch_and_its_metrics() -> None:
    output = read_recorded_output("keras")
    assert all(find_bar(b"\r" + state) for state in output.split(b"\r")[1:])
    last = find_bar(output)
    assert (last.description, last.done, last.percent) == ("Epoch 2/2", 4, 100)
    assert last.postfix.startswith("loss: ")


@pytest.mark.parametrize(
    ("line", "words", "postfix"),
    [
        (
            " 412/1000 ━━━━━ 3:10 250ms/step - a: 1 - b: 2  ",
            "412 of 1,000 step · 4 step/s · 3 min left",
            "a: 1, b: 2",
        ),
        ("      7/Unknown 14s 2s/step - loss: 0.5", "7 step · 2 s/step", "loss: 0.5"),
        ("50/50 - 1s - 20ms/step - loss: 0.5", "50 of 50 step · 50 step/s", "loss: 0.5"),
        (" 5/50 [==>.....] - ETA: 9s - loss: 0.5", "5 of 50 step · 9 s left", "loss: 0.5"),
        ("50/50 [======] - 1s 20ms/step - loss: 0.5", "50 of 50 step · 50 step/s", "loss: 0.5"),
        (
            "Epoch 0/9  ━╸━━━ 4/9000 0:00:40 • 1 day, 1:00:00 0.10it/s v_num: 0",
            "4 of 9,000 · 10 s/it · 1 d 1 h left",
            "v_num: 0",
        ),
        ("Epoch 0/9  ━━━━━ 4/-- 0:00:02 • -:--:-- 2.00it/s", "4 it · 2 it/s", ""),
    ],
)
def test_styles_of_keras_and_rich_are_described(line: str, words: str, postfix: str) -> None:
    bar = find_bar(f"\r{line}".encode())
    assert (describe_progress(bar, is_running=True), bar.postfix) == (words, postfix)


def test_half_written_state_gives_the_state_before_it() -> None:
    output = b"\r 10%|# | 1/10 [00:01<00:09,  1.00it/s]\r 20%|## | 2/10 [00:02<00:0"
    assert find_bar(output).done == 1


def test_line_whose_beginning_was_cut_off_is_no_bar() -> None:
    assert find_newest_bar([(0, 2, b"12/1000 [00:01<00:09,  1.00it/s]\nsaved\n")], NOW) is None


def test_newer_bar_wins_although_the_other_stream_wrote_last() -> None:
    pieces = [
        (1 * SECOND_NS, 1, b"\rdownload: 100%|##| 5/5 [00:01<00:00,  5.00it/s]"),
        (2 * SECOND_NS, 2, b"\rtrain:  10%|# | 1/10 [00:01"),
        (2 * SECOND_NS, 2, b"<00:09,  1.00it/s]"),
        (3 * SECOND_NS, 1, b"\nsaved\n"),
    ]
    bar = find_newest_bar(pieces, NOW)
    assert bar is not None and (bar.description, bar.at.timestamp()) == ("train", 2)


@pytest.mark.parametrize(
    "line",
    ["epoch 3/10 loss 0.5", "GET /a [12:30]", "3 files [12:30, ok]", "50% [1/2]", "3/10 12:30", "3/10 - 5s"],
)
def test_ordinary_line_is_no_bar(line: str) -> None:
    assert parse_progress_bar(line, NOW) is None


def test_bar_of_a_job_that_does_not_run_has_no_rate_and_no_time_left() -> None:
    bar = find_bar(b"\rEpoch 62:  41%|#  | 412/1000 [02:13<03:10,  3.10it/s]")
    assert describe_progress(bar, is_running=True) == "412 of 1,000 · 3.1 it/s · 3 min left"
    assert describe_progress(bar, is_running=False) == "412 of 1,000"


@pytest.mark.parametrize("seed", range(5))
def test_figures_given_to_tqdm_are_read_back(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(200):
        total = chance.choice([None, chance.randint(1, 10 ** chance.randint(1, 9))])
        done, elapsed_s = chance.randint(1, total or 10**9), chance.randint(1, 900_000)
        description, postfix = (
            chance.choice(["", "Epoch 3", "a/b 5", "学習"]),
            chance.choice(["", "x=[1], y=2"]),
        )
        unit, scaled = chance.choice(["it", "B", " examples"]), chance.random() < 0.5
        rate = 10 ** chance.uniform(-1, 5)
        line = tqdm.format_meter(
            done,
            total,
            elapsed_s,
            None,
            description,
            chance.random() < 0.5,
            unit,
            scaled,
            rate,
            postfix=postfix,
        )
        bar = parse_progress_bar(line, NOW)
        assert bar is not None, line
        assert (bar.description, bar.postfix, bar.unit) == (description, postfix, unit.strip()), line
        assert bar.elapsed_s == elapsed_s
        assert (bar.done, bar.rate_per_s) == pytest.approx((done, rate), rel=0.01), line
        assert bar.total == (pytest.approx(total, rel=0.01) if total else None), line
        assert bar.remaining_s == (pytest.approx((total - done) / rate, abs=1) if total else None)
        assert load_progress_bar(dump_progress_bar(bar)) == bar


@pytest.mark.parametrize("seed", range(5))
def test_damaged_output_never_raises(seed: int) -> None:
    chance = random.Random(seed)
    states = b"".join(map(read_recorded_output, ("tqdm_styles", "keras", "lightning_rich"))).split(b"\r")
    for _ in range(500):
        state = bytearray(chance.choice(states))
        for _ in range(3):
            at = chance.randint(0, len(state))
            state[at : at + chance.randint(0, 1)] = chance.choice(
                [chance.randbytes(1), b"9" * 17, b"0", b"Y"]
            )
        if bar := find_newest_bar([(0, 1, b"\r" + bytes(state))], NOW):
            assert describe_progress(bar, is_running=True)


@pytest.mark.parametrize(
    "damage", [{"done": float("nan")}, {"percent": 101}, {"postfix": "\x1b[2J"}, {"at": "x"}]
)
def test_invalid_bar_from_another_site_is_ignored(damage: dict[str, object]) -> None:
    assert load_progress_bar(dump_progress_bar(ProgressBar(at=NOW, done=1)) | damage) is None
