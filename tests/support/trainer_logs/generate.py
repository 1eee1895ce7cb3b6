"""Writes the logs in this folder with the real programs, and beside them the values that each program reported.

    pip install torch transformers accelerate lightning tensorboard keras tensorflow-cpu
    python tests/support/trainer_logs/generate.py

Each program crashes once, and resumes from a checkpoint with other values. Keras trains with PyTorch, but needs
TensorFlow to write event files.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import tempfile
import time
from importlib.metadata import version
from pathlib import Path

os.environ["KERAS_BACKEND"] = "torch"

import torch

HERE = Path(__file__).resolve().parent
LOG_PATTERNS = ("*.tfevents.*", "trainer_state.json", "metrics.csv")
PACKAGES = ("torch", "transformers", "lightning", "tensorboard", "keras", "tensorflow-cpu")
torch.manual_seed(118)
INPUTS = torch.randn(16, 2)
TARGETS = INPUTS.sum(1, keepdim=True)


def run_trainer(attempt, report):
    from transformers import Trainer, TrainerCallback, TrainingArguments

    class Model(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(2, 1)

        def forward(self, x, labels):
            return {"loss": torch.nn.functional.mse_loss(self.layer(x), labels) + attempt}

    class Recorder(TrainerCallback):
        def on_log(self, args, state, control, logs, **kwargs):
            report(state.global_step, logs)
            if (attempt, state.global_step) == (0, 11):
                raise InterruptedError

    rows = [{"x": x, "labels": y} for x, y in zip(INPUTS, TARGETS, strict=True)]
    arguments = TrainingArguments(
        "model",
        max_steps=16,
        per_device_train_batch_size=4,
        learning_rate=0.1,
        logging_steps=1,
        eval_strategy="steps",
        eval_steps=4,
        save_steps=4,
        report_to="tensorboard",
    )
    trainer = Trainer(Model(), arguments, train_dataset=rows, eval_dataset=rows)
    trainer.add_callback(Recorder())
    trainer.train(resume_from_checkpoint=bool(attempt))


def run_lightning(attempt, report):
    import lightning
    from lightning.pytorch.loggers import Logger, TensorBoardLogger

    class Model(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(2, 1)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.05)

        def compute_loss(self, batch):
            return torch.nn.functional.mse_loss(self.layer(batch[0]), batch[1]) + attempt

        def training_step(self, batch):
            if (attempt, self.global_step) == (0, 11):
                raise InterruptedError
            self.log("train_loss", loss := self.compute_loss(batch))
            return loss

        def validation_step(self, batch):
            self.log("val_loss", self.compute_loss(batch))

    class Recorder(Logger):
        name, version = "recorder", 0

        def log_hyperparams(self, params):
            """Ignore them."""

        def log_metrics(self, metrics, step=None):
            report(step, metrics)

    batches = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(INPUTS, TARGETS), batch_size=4)
    trainer = lightning.Trainer(
        max_epochs=4, logger=[TensorBoardLogger("."), Recorder()], log_every_n_steps=1
    )
    trainer.fit(Model(), batches, batches, ckpt_path=next(Path().glob("**/*.ckpt"), None))


def run_summary_writer(attempt, report):
    from torch.utils.tensorboard import SummaryWriter

    with SummaryWriter() as writer:
        writer.add_text("remark", "no scalar")
        writer.add_histogram("inputs", INPUTS, bins=4)
        for step in range(8, 16) if attempt else range(11):
            values = {"loss": 1 / (step + 1) + attempt, "accuracy": step / 16, "rate": 0.9**step}
            writer.add_scalar("loss", values["loss"], step)
            writer.add_scalar("accuracy", values["accuracy"], step, new_style=True)
            writer.add_scalar("rate", values["rate"], step, new_style=True, double_precision=True)
            report(step, values)


def run_keras(attempt, report):
    import keras

    def record_epoch(epoch, logs):
        report(epoch, logs)
        if (attempt, epoch) == (0, 4):
            raise InterruptedError

    model = keras.Sequential([keras.Input((2,)), keras.layers.Dense(1)])
    model.compile("sgd", "mse", metrics=["mae"])
    data = INPUTS.numpy(), TARGETS.numpy()
    callbacks = [
        keras.callbacks.TensorBoard("logs", write_graph=False),
        keras.callbacks.CSVLogger("metrics.csv", append=True),
        keras.callbacks.LambdaCallback(on_epoch_end=record_epoch),
    ]
    model.fit(*data, validation_data=data, initial_epoch=3 * attempt, epochs=8, callbacks=callbacks)


def record_program(name, run):
    """Keep the logs of both attempts, and return the reported values as [attempt, step, {name: value}]."""
    reports = []
    shutil.rmtree(HERE / name, ignore_errors=True)
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        for attempt in (0, 1):

            def report(step, values, attempt=attempt):
                reports.append([attempt, step, {key: float(value) for key, value in values.items()}])

            with contextlib.suppress(InterruptedError):
                run(attempt, report)
            time.sleep(2)  # the names of logs have the second in which they begin
        for path in (path for pattern in LOG_PATTERNS for path in Path().rglob(pattern)):
            target = HERE / name / str(path).replace(os.uname().nodename, "pc")
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, target)
    return reports


if __name__ == "__main__":
    socket.gethostname = lambda: "pc"
    programs = {
        "trainer": run_trainer,
        "lightning": run_lightning,
        "summary_writer": run_summary_writer,
        "keras": run_keras,
    }
    reported = {name: record_program(name, run) for name, run in programs.items()}
    reported["versions"] = {package: version(package) for package in PACKAGES}
    (HERE / "reported.json").write_text(json.dumps(reported) + "\n")
