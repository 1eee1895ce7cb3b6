"""Metrics files as programs, people and spreadsheets write them."""

import pytest

from deployments.metrics.rules.series import CURVES_MAX
from deployments.metrics.rules.summary import LINE_MAX_BYTES

TABLE = "step,loss,précision\n1,2.5,\n2,1.5,0.25\n1000,1234.5,0.75\n"
POINTS = {"loss": [(1, 2.5), (2, 1.5), (1000, 1234.5)], "précision": [(2, 0.25), (1000, 0.75)]}
GERMAN = TABLE.replace(",", ";").replace(".", ",")
TABLES = {
    "plain": TABLE,
    "crlf": TABLE.replace("\n", "\r\n"),
    "cr": TABLE.replace("\n", "\r"),
    "tabs": TABLE.replace(",", "\t"),
    "bars": TABLE.replace(",", " | "),
    "savetxt": "# " + TABLE.replace(",", " "),
    "quoted": '"step","loss","précision"\n"1","2.5",""\n"2","1.5","0.25"\n"1,000","1,234.5","0.75"\n',
    "quoted decimal commas": 'step,loss,précision\n1,"2,5",\n2,"1,5","0,25"\n1000,"1234,5","0,75"\n',
    "decimal commas": GERMAN,
    "thousands points": GERMAN.replace("1000;1234", "1.000;1.234"),
    "thousands spaces": GERMAN.replace("1000;1234", "1\xa0000;1\xa0234"),
    "separator line": f"sep=;\n{GERMAN}",
    "title": f"Loss by step of run 3\n\nModel,resnet\n{TABLE}",
    "code fence": f"```csv\n{TABLE}```\n",
    "units": TABLE.replace("\n", "\ncount,nats,share\n", 1),
    "empty rows and column": TABLE.replace("\n", ",\n,,,\n  \n"),
    "header again": TABLE.replace("1000", "step,loss,précision\n1000"),
    "other columns after a resume": "step,loss\n1,2.5\nprécision,step,loss\n0.25,2,1.5\n0.75,1000,1234.5\n",
    "tensors": TABLE.replace("2.5", "tensor(2.5)").replace("1.5", "\"tensor(1.5, device='cuda:0')\""),
    "full-width digits": TABLE.replace("2.5", "\uff12\uff0e\uff15"),
    "keras": TABLE.replace("2.5,", "2.5,NA"),
    "zeros after a power cut": TABLE.replace("1000", "\0" * 100 + "1000"),
    "zeros at the beginning": "\0" * 100 + TABLE,
    "byte order mark": TABLE.encode("utf-8-sig"),
}


@pytest.mark.parametrize("name", TABLES)
def test_each_form_of_a_table_gives_the_same_curves(folder, name):
    folder.write(TABLES[name])
    assert folder.load_points() == POINTS
    assert folder.load_metrics().notes == []


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_wide_encoding_gets_a_note_that_names_it(folder, encoding):
    folder.write(TABLE.encode(encoding))
    metrics = folder.load_metrics()
    assert metrics.curves == [] and not metrics.is_reading
    assert metrics.notes == [
        f"out/metrics.csv is not read, because it is in {encoding.upper()}. Write it as UTF-8."
    ]


def test_code_page_keeps_its_numbers_and_gets_a_note(folder):
    folder.write("step,é,è\n1,2,3\n".encode("cp1252"))
    assert folder.load_points() == {r"\xe9": [(1, 2)], r"\xe8": [(1, 3)]}
    (note,) = folder.load_metrics().notes
    assert "Windows-1252" in note


def test_json_lines_may_have_settings_nested_objects_and_several_axes(folder):
    lines = [
        '{"lr": 0.1, "model": "resnet", "amp": true}',
        '{"step": 1, "lr": "0.1", "train": {"loss": 2}, "timestamp": 1700000000}',
        '{"epoch": 0, "accuracy": 0.5, "loss": null},',
        '{"step": 2, "lr": 0.05, "train": {"loss": NaN}}',
    ]
    folder.write("\n".join(lines), "logs/Metrics.JSONL")
    curves = {curve.name: (curve.axis, curve.values) for curve in folder.load_metrics().curves}
    assert curves == {"lr": ("step", [0.1, 0.05]), "train/loss": ("step", [2]), "accuracy": ("epoch", [0.5])}


@pytest.mark.parametrize(
    ("table", "axis"),
    [("epoch,loss\n1,5\n2,4\n", "epoch"), ("Epoch,loss\n1/9,5\n2/9,4\n", "epoch"), ("loss\n5\n4\n", "row")],
)
def test_table_without_steps_is_drawn_over_epochs_or_rows(folder, table, axis):
    folder.write(table)
    (curve,) = folder.load_metrics().curves
    assert (curve.axis, curve.positions, curve.values) == (axis, [1, 2], [5, 4])


def test_split_column_separates_curves(folder):
    folder.write("step,split,loss\n1,train,5\n1,val,6\n2,train,4\n")
    assert folder.load_points() == {"train/loss": [(1, 5), (2, 4)], "val/loss": [(1, 6)]}


def test_repeated_steps_replace_the_rest_of_the_earlier_run(folder):
    folder.write("step,loss\n1,9\n2,8\n3,7\n4,nan\n2,5\n3,4\n")
    assert folder.load_points() == {"loss": [(1, 9), (2, 5), (3, 4)]}
    assert folder.load_metrics().curves[0].not_finite_since is None
    assert "from step 2 on were logged again" in folder.load_metrics().notes[0]


@pytest.mark.parametrize("step", [0, 20])
@pytest.mark.parametrize("version", [0, 1])
def test_one_validation_at_an_earlier_step_replaces_nothing(folder, step, version):
    table = "step,loss\n10,9\n20,8\n30,7\n"
    folder.write(table, "version_0/metrics.csv")
    folder.write(("step,loss\n" if version else table) + f"{step},1\n", f"version_{version}/metrics.csv")
    assert folder.load_points() == {"loss": [(10, 9), (20, 8), (30, 7)]}
    assert folder.load_metrics().notes[0].startswith("Left out 1 value of out/metrics.csv")


def test_run_that_starts_over_keeps_the_earlier_one(folder):
    folder.write("step,loss\n1,9\n2,8\n3,7\n1,6\n2,5\n")
    assert folder.load_points() == {"loss": [(1, 6), (2, 5)], "loss (run 1)": [(1, 9), (2, 8), (3, 7)]}


@pytest.mark.parametrize(
    ("header", "format_row", "axis"),
    [
        ("episode,steps", lambda n: f"{n},{10 + n * 7919 % 191}", "episode"),
        ("episode,steps", lambda n: f"{n},{min(n, 190)}", "episode"),
        ("epoch,batch", lambda n: f"{n},32", "epoch"),
        ("epoch,batch", lambda n: f"{n // 10},32", "row"),
        ("epoch", lambda n: n // 10, "row"),
        ("step", lambda n: n % 10, "row"),
        ("episode,step", lambda n: f"{n.bit_length()},{n - 2 ** (n.bit_length() - 1)}", "step"),
        (
            "epoch,step",
            lambda n: f"{(255 - n).bit_length() * -1},{n - 256 + 2 ** (255 - n).bit_length()}",
            "step",
        ),
    ],
    ids=[
        "length",
        "capped length",
        "size",
        "size in batches",
        "only epochs",
        "no epochs",
        "longer",
        "shorter",
    ],
)
def test_column_that_does_not_count_up_loses_no_row(folder, header, format_row, axis):
    folder.write(f"{header},loss\n" + "".join(f"{format_row(n)},{n}\n" for n in range(4, 200)))
    metrics = folder.load_metrics()
    assert [(curve.axis, curve.values) for curve in metrics.curves] == [(axis, list(range(4, 200)))]
    assert len(metrics.notes) == 1


def test_splits_count_their_own_steps(folder):
    rows = [(epoch, *row) for epoch in (1, 2, 3) for row in (("train", 100), ("train", 200), ("val", 100))]
    folder.write("epoch,split,step,loss\n" + "".join(f"{e},{split},{step},{e}\n" for e, split, step in rows))
    assert folder.load_points() == {
        "train/loss": [(100, 1), (200, 1), (300, 2), (400, 2), (500, 3), (600, 3)],
        "val/loss": [(1, 1), (2, 2), (3, 3)],
    }


def test_steps_that_start_again_in_each_epoch_are_added_up(folder):
    folder.write("epoch,step,loss\n1,0,9\n1,1,8\n2,0,7\n2,1,6\n3,0,5\n2,1,4\n3,0,3\n")
    assert folder.load_points() == {"loss": [(0, 9), (1, 8), (2, 7), (3, 4), (4, 3)]}
    assert "added up" in folder.load_metrics().notes[-1]


def test_diverged_metric_says_since_when(folder):
    folder.write("step,loss\n1,2\n2,nan\n3,1\n4,inf\n5,NaN\n")
    (curve,) = folder.load_metrics().curves
    assert curve.description == "NaN or infinite since step 4; 1 at step 3; first 2, lowest 1, highest 2"


def test_last_row_without_line_break_counts_only_after_the_job_has_finished(folder):
    folder.write("step,loss\n1,2\n2,1")
    assert folder.load_points() == {"loss": [(1, 2)]}
    folder.write("step,loss\n1,2\n2,1e-05")
    folder.finish()
    assert folder.load_points() == {"loss": [(1, 2), (2, 1e-05)]}


def test_half_a_json_object_is_no_fault(folder):
    folder.write('{"step": 1, "loss": 2}\n{"step": 2, "lo', "metrics.jsonl")
    assert folder.load_points() == {"loss": [(1, 2)]}
    assert folder.load_metrics().notes == []


@pytest.mark.parametrize(
    ("table", "note"),
    [
        ("1,2\n2,1\n", "out/metrics.csv has no header"),
        ("step,loss\n1,2\n2,0.31,5\n", "Left out 1 line of out/metrics.csv"),
        (f"step,loss\n1,2\n2,{'1' * 40 * LINE_MAX_BYTES}\n", "Left out 1 line of out/metrics.csv"),
        ("step,loss\n0,about 3\n1,2\n2,#DIV/0!\n,3\n", "Left out 3 values of out/metrics.csv"),
        (",".join(f"m{n}" for n in range(99)) + "\n" + "1," * 99 + "\n", f"Only the first {CURVES_MAX}"),
    ],
    ids=["no header", "too many cells", "long line", "no number", "many columns"],
)
def test_what_is_left_out_has_a_note(folder, table, note):
    folder.write(table)
    metrics = folder.load_metrics()
    assert [text[: len(note)] for text in metrics.notes] == [note]
    assert len(metrics.curves) <= CURVES_MAX


def test_names_have_no_control_characters(folder):
    folder.write('{"a\\u001b[2J\\ud800<b>": 1}\n', "metrics.jsonl")
    assert list(folder.load_points()) == ["a [2J <b>"]
