"""The curves of the files that the real Lightning writes, through a crash and a resume."""

import json
import subprocess

import pytest

from tests.support.apps.installed import find_python
from tests.support.deployments.metrics_folder import MetricsFolder
from tests.support.live.training import PACKAGES

pytestmark = pytest.mark.timeout(900)
# The first run crashes in its third epoch. The loss is the step, plus 100 in the second run.
TRAINING = """
import contextlib, json, pathlib, lightning, torch
from lightning.pytorch.loggers import CSVLogger

states = []

def record_files():
    states.append({str(path): path.read_bytes().decode() for path in pathlib.Path().glob("**/metrics.csv")})

class Model(lightning.LightningModule):
    def __init__(self, run):
        super().__init__()
        self.run, self.layer = run, torch.nn.Linear(1, 1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters())

    def training_step(self, batch):
        record_files()
        if (self.run, self.global_step) == (0, 11):
            raise InterruptedError
        self.log("train_loss", 100.0 * self.run + self.global_step)
        return self.layer(batch).sum()

    def validation_step(self, batch):
        self.log("val_accuracy", self.current_epoch / 4)

batches = torch.utils.data.DataLoader(torch.ones(4, 1))
for run in (0, 1):
    logger = CSVLogger(".", flush_logs_every_n_steps=1)
    trainer = lightning.Trainer(max_epochs=4, logger=logger, log_every_n_steps=1, enable_progress_bar=False)
    with contextlib.suppress(InterruptedError):
        trainer.fit(Model(run), batches, batches, ckpt_path=next(pathlib.Path().glob("**/*.ckpt"), None))
record_files()
print(json.dumps(states))
"""


def test_curves_follow_lightning_through_a_new_column_and_a_resume(tmp_path):
    (project := tmp_path / "project").mkdir()
    command = [find_python(PACKAGES.packages), "-B", "-c", TRAINING]
    environment = {"PYTHONPATH": str(PACKAGES.folder()), "CUDA_VISIBLE_DEVICES": ""}
    output = subprocess.check_output(command, cwd=project, env=environment)
    folder = MetricsFolder(tmp_path)
    for files in filter(None, json.loads(output.splitlines()[-1])):
        for name, content in sorted(files.items()):
            folder.write(content, name)
        metrics = folder.load_metrics()
        # One value that goes back may also be a final validation. Only the next one shows the resume.
        is_undecided = len(files.get("lightning_logs/version_1/metrics.csv", "").splitlines()) == 2
        omissions = [note.partition(" of ")[0] for note in metrics.notes if "logged a" not in note]
        assert omissions == ["Left out 1 value"] * is_undecided

    assert metrics.files == [f"out/lightning_logs/version_{version}/metrics.csv" for version in (1, 0)]
    assert folder.load_points() == {
        "train_loss": [(step, step if step < 8 else 100 + step) for step in range(16)],
        "val_accuracy": [(3, 0), (7, 0.25), (11, 0.5), (15, 0.75)],
    }
