"""A simulated program that continues from its checkpoint."""

import time

CHECKPOINT = "/out/checkpoint"


def train(container):
    """Count steps in the checkpoint, and one more at the stop signal."""

    def save():
        container.write_file(CHECKPOINT, str(int(container.read_file(CHECKPOINT) or 0) + 1))
        container.print(container.read_file(CHECKPOINT))

    container.print(container.read_file(CHECKPOINT) or "0")
    container.on_stop = save
    while True:
        save()
        time.sleep(1)


def list_steps(container):
    """Return the step that the container has found, and those that it has saved."""
    return [int(text) for _, _, text in container.log]
