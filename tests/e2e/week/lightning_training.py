"""A Lightning training with its default folders, its default handling of SIGTERM, and a bug at step 300."""

import os
import time
from pathlib import Path

import lightning
import torch

CRASH_STEP = 300
STATE_BYTES = 20_000_000


class Regression(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(8, 1)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.SGD(self.parameters(), lr=0.01, momentum=0.9)

    def training_step(self, batch: torch.Tensor) -> torch.Tensor:
        assert self.global_step != CRASH_STEP, "a bug"
        if self.current_epoch == 1 and not newest:
            time.sleep(1)  # the job is evicted meanwhile
        return torch.nn.functional.mse_loss(self.layer(batch), batch.sum(1, keepdim=True))

    def on_train_epoch_start(self) -> None:
        print(f"epoch {self.current_epoch}")

    def on_save_checkpoint(self, checkpoint: dict) -> None:
        # No two checkpoints share any of it, as with the weights of a large model.
        checkpoint["state"] = torch.frombuffer(bytearray(os.urandom(STATE_BYTES)), dtype=torch.uint8)


torch.manual_seed(0)
newest = max(Path().glob("lightning_logs/*/checkpoints/*.ckpt"), key=os.path.getctime, default=None)
print(f"continuing from {newest}")
batches, model = torch.utils.data.DataLoader(torch.randn(800, 8), batch_size=8), Regression()
lightning.Trainer(max_epochs=4, accelerator="cpu", enable_progress_bar=False).fit(
    model, batches, ckpt_path=newest
)
Path("weights.txt").write_text(repr([parameter.tolist() for parameter in model.parameters()]))
