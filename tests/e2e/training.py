"""A training that resumes from its checkpoint. It slows down until the file /tmp/finish exists."""

import hashlib
import signal
import sys
import threading
from pathlib import Path

import torch

STEPS = 1500
CHECKPOINT = Path("out/checkpoint.pt")

evicted = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: evicted.set())
torch.set_num_threads(1)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))
first_step = 0
if CHECKPOINT.exists():
    first_step, weights, random_state = torch.load(CHECKPOINT)
    model.load_state_dict(weights)
    torch.set_rng_state(random_state)
CHECKPOINT.parent.mkdir(exist_ok=True)
with Path("out/starts").open("a") as starts:
    starts.write(f"{first_step}\n")

for step in range(first_step, STEPS):
    inputs = torch.randn(32, 8)
    model.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), inputs.sum(1, keepdim=True).sin()).backward()
    for parameter in model.parameters():
        parameter.data -= 0.01 * parameter.grad
    if evicted.wait(0 if Path("/tmp/finish").exists() else 1):
        torch.save((step + 1, model.state_dict(), torch.get_rng_state()), CHECKPOINT)
        sys.exit(143)

weights = b"".join(parameter.detach().numpy().tobytes() for parameter in model.parameters())
Path("out/weights").write_text(hashlib.sha256(weights).hexdigest())
