"""Train a small network to tell the arms of a spiral apart. Replace the data and the model with your own.

The training continues from out/checkpoint.pt until it has finished. On the same kind of hardware, it ends with
the same weights however often it was interrupted.
"""

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import torch
from torch import nn
from tqdm import tqdm

STEPS = 20_000
SAVE_EVERY = 100
BATCH_SIZE = 128
ARMS = 5
OUT = Path("out")
CHECKPOINT = OUT / "checkpoint.pt"
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


def make_batch(size: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return random points of the spiral, and the arm that each lies on."""
    arms = torch.randint(ARMS, (size,))
    radius = torch.rand(size)
    angle = 2 * torch.pi * (arms / ARMS + 2 * radius) + 0.2 * torch.randn(size)
    points = torch.stack([radius * angle.cos(), radius * angle.sin()], dim=1)
    return points.to(DEVICE), arms.to(DEVICE)


def make_model() -> nn.Module:
    layers = [nn.Linear(2, 64), nn.ReLU(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, ARMS)]
    return nn.Sequential(*layers).to(DEVICE)


@torch.no_grad()
def evaluate(model: nn.Module, points: torch.Tensor, arms: torch.Tensor) -> tuple[float, float]:
    """Return the loss and the accuracy."""
    model.eval()
    scores = model(points)
    model.train()
    return nn.functional.cross_entropy(scores, arms).item(), (scores.argmax(1) == arms).float().mean().item()


@contextmanager
def write_atomically(path: Path) -> Iterator[BinaryIO]:
    """Replace a file so that even a power cut leaves either the old or the new one."""
    temporary = path.with_suffix(".tmp")
    with temporary.open("wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    folder = os.open(path.parent, os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def save_checkpoint(model: nn.Module, optimizer: torch.optim.Optimizer, step: int, metrics: str) -> None:
    checkpoint = {
        "model": model.state_dict(),
        "optimizer": optimizer.state_dict(),
        "cpu_random_state": torch.get_rng_state(),
        "gpu_random_states": torch.cuda.get_rng_state_all(),
        "step": step,
        # Rows that were appended to the file instead would appear twice when steps are repeated.
        "metrics": metrics,
    }
    with write_atomically(OUT / "metrics.csv") as file:
        file.write(metrics.encode())
    with write_atomically(CHECKPOINT) as file:
        torch.save(checkpoint, file)


def load_checkpoint(model: nn.Module, optimizer: torch.optim.Optimizer) -> tuple[int, str]:
    """Restore the last checkpoint, if there is one. Return its step and its metrics."""
    if not CHECKPOINT.exists():
        return 0, "step,loss,accuracy\n"
    checkpoint = torch.load(CHECKPOINT, map_location="cpu")
    model.load_state_dict(checkpoint["model"])
    optimizer.load_state_dict(checkpoint["optimizer"])
    torch.set_rng_state(checkpoint["cpu_random_state"])
    torch.cuda.set_rng_state_all(checkpoint["gpu_random_states"])
    return checkpoint["step"], checkpoint["metrics"]


def make_reproducible() -> None:
    os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
    torch.use_deterministic_algorithms(True)
    torch.set_num_threads(1)  # sums are rounded differently with another number of threads
    torch.manual_seed(0)


def main() -> None:
    # SIGTERM can come in the middle of a step, so the loop saves when that step is complete.
    interrupted = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: interrupted.set())

    make_reproducible()
    OUT.mkdir(exist_ok=True)
    validation_batch = make_batch(2_000)
    model = make_model()
    optimizer = torch.optim.AdamW(model.parameters())
    step, metrics = load_checkpoint(model, optimizer)
    print(f"starting at step {step} on {DEVICE}")

    # The job's page shows this bar, and draws the columns of metrics.csv.
    progress = tqdm(desc="Training", initial=step, total=STEPS, mininterval=1, file=sys.stdout)
    while step < STEPS:
        points, arms = make_batch(BATCH_SIZE)
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(points), arms).backward()
        optimizer.step()
        step += 1
        progress.update()

        if step % SAVE_EVERY == 0:
            loss, accuracy = evaluate(model, *validation_batch)
            metrics += f"{step},{loss:.4f},{accuracy:.4f}\n"
            save_checkpoint(model, optimizer, step, metrics)
            progress.write(f"step {step}: loss {loss:.4f}, accuracy {accuracy:.1%}")
        if interrupted.is_set():
            save_checkpoint(model, optimizer, step, metrics)
            progress.close()
            print(f"interrupted at step {step}")
            sys.exit(128 + signal.SIGTERM)
    progress.close()

    with write_atomically(OUT / "model.pt") as file:
        torch.save(model.cpu().state_dict(), file)
    CHECKPOINT.unlink()  # the next run trains anew
    print(f"finished: {OUT / 'model.pt'}")


if __name__ == "__main__":
    main()
