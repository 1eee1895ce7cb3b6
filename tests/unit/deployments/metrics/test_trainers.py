"""The logs of real training programs, which `tests/support/trainer_logs/generate.py` has recorded."""

import json
import re
from pathlib import Path

import pytest

import tests.support
from deployments.metrics import services
from deployments.metrics.rules.events import RECORD_MAX_BYTES, Event
from deployments.models import Allocation
from tests.support.deployments.event_files import encode_scalar, encode_scalars, frame_record

LOGS = Path(tests.support.__file__).with_name("trainer_logs")
REPORTED = json.loads((LOGS / "reported.json").read_text())
EVENTS = "events.out.tfevents.1700000000.pc.1.0"
# The program, the pattern of its files, and the reported name of each curve.
CASES = {
    "trainer state": ("trainer", "trainer_state.json", {"loss": "loss", "eval_loss": "eval_loss"}),
    "trainer events": ("trainer", "*.tfevents.*", {"train/loss": "loss", "eval/loss": "eval_loss"}),
    "lightning": ("lightning", "*.tfevents.*", {name: name for name in ("train_loss", "val_loss", "epoch")}),
    "summary writer": (
        "summary_writer",
        "*.tfevents.*",
        {name: name for name in ("loss", "accuracy", "rate")},
    ),
    "keras events": (
        "keras",
        "*.tfevents.*",
        {"train: epoch_loss": "loss", "validation: epoch_mae": "val_mae"},
    ),
    "keras with csv": ("keras", "*.*", {"loss": "loss", "val_mae": "val_mae", "train: epoch_mae": "mae"}),
}


def copy_logs(folder, program: str, pattern: str) -> list[Path]:
    """Write the files in the order in which the program began them."""
    paths = [path for path in (LOGS / program).rglob(pattern) if path.is_file()]
    paths.sort(
        key=lambda path: [int(text) for text in re.findall(r"(?:tfevents\.|checkpoint-)(\d+)", str(path))]
    )
    for path in paths:
        folder.write(path.read_bytes(), str(path.relative_to(LOGS / program)))
    return paths


def list_reported_points(program: str, name: str) -> list[tuple[int, float]]:
    by_step = {step: values[name] for _, step, values in REPORTED[program] if name in values}
    return [(step, pytest.approx(value, rel=1e-6)) for step, value in sorted(by_step.items())]


@pytest.mark.parametrize("case", CASES)
def test_curves_have_the_reported_values_after_a_resume(folder, case):
    program, pattern, names = CASES[case]
    copy_logs(folder, program, pattern)
    folder.finish()
    points = folder.load_points()
    for name, reported_name in names.items():
        assert points[name] == list_reported_points(program, reported_name)
    # Keras counted its iterations from 0 again, because the resumed model had a new optimizer.
    assert not [name for name in points if "(run " in name and "vs_iterations" not in name]
    assert "hp_metric" not in points
    assert not [note for note in folder.load_metrics().notes if note.startswith("Left out")]


@pytest.mark.parametrize("case", ["trainer events", "lightning", "summary writer", "keras events"])
def test_half_written_event_costs_at_most_its_own_value(folder, case):
    program, pattern, _ = CASES[case]
    newest = copy_logs(folder, program, pattern)[-1]
    name, whole = str(newest.relative_to(LOGS / program)), folder.load_points()

    folder.write(newest.read_bytes()[:-7], name)

    points = folder.load_points()
    assert all(curve == whole[name][: len(curve)] for name, curve in points.items())
    assert sum(map(len, whole.values())) - sum(map(len, points.values())) <= 1
    assert "half written" not in str(folder.load_metrics().notes)
    folder.allocation.status = Allocation.Status.FAILED
    assert "half written" in str(folder.load_metrics().notes)
    folder.write(newest.read_bytes(), name)
    assert folder.load_points() == whole


@pytest.mark.parametrize(("marker", "last_step"), [("", 12), ('"step": 5', 12), ('"step": 15', 14)])
def test_half_written_trainer_state_gives_the_longest_history(folder, marker, last_step):
    text = copy_logs(folder, "trainer", "trainer_state.json")[-1].read_text()
    folder.write(text[: text.index(marker)], "model/checkpoint-16/trainer_state.json")
    assert folder.load_points()["loss"] == list_reported_points("trainer", "loss")[:last_step]


def test_only_the_newest_trainer_state_is_read(folder):
    for step in range(1, 100):
        history = [{"step": number, "loss": step} for number in range(1, step + 1)]
        folder.write(json.dumps({"log_history": history}), f"checkpoint-{step}/trainer_state.json")
    assert folder.load_points() == {"loss": [(step, 99) for step in range(1, 100)]}
    assert folder.read_offsets == [0]


def test_ultralytics_results_give_curves_and_other_results_none(folder):
    folder.write("id,score\n1,0.5\n2,0.7\n", "predictions/results.csv")
    assert (folder.load_metrics().files, folder.load_metrics().notes) == ([], [])
    table = "      epoch,  train/box_loss,  metrics/mAP50(B)\n  1,  1.25,  0.5\n  2,  1.125,  0.625\n"
    folder.write(table, "runs/detect/train/results.csv")
    assert folder.load_points() == {
        "train/box_loss": [(1, 1.25), (2, 1.125)],
        "metrics/mAP50(B)": [(1, 0.5), (2, 0.625)],
    }


def test_event_files_rename_and_repeat_no_curve_of_a_metrics_file(folder):
    folder.write("step,loss,rate\n1,0.1,2\n")
    folder.write(encode_scalar(1, 0.1) + encode_scalar(1, 3, "rate"), f"logs/{EVENTS}")
    assert folder.load_points() == {"loss": [(1, 0.1)], "rate": [(1, 2)], "rate (TensorBoard)": [(1, 3)]}


def test_long_picture_is_passed_over_without_reading_it(folder, monkeypatch):
    monkeypatch.setattr(services, "BLOCK_BYTES", 4_096)
    picture = Event(step=1)
    picture.summary.value.add(tag="sample").image.encoded_image_string = bytes(2 * RECORD_MAX_BYTES)
    folder.write(
        encode_scalar(1, 5) + frame_record(picture.SerializeToString()) + encode_scalar(2, 4), EVENTS
    )
    assert folder.load_points() == {"loss": [(1, 5), (2, 4)]}
    assert len(folder.read_offsets) == 2
    assert "such as images" in folder.load_metrics().notes[0]


def test_values_that_share_their_steps_are_drawn_in_their_order(folder):
    folder.write(encode_scalars((value // 5, value) for value in range(20)), EVENTS)
    (curve,) = folder.load_metrics().curves
    assert (curve.axis, curve.values) == ("row", list(range(20)))
