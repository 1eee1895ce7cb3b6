"""The program of an image that has none of its own: a few commands of a shell, separated by `;`."""

import math
import shlex
import time

from tests.support.simulation.container import STDERR, STDOUT, Container

# How long a task runs that has no command.
TASK_S = 1.0
NOT_FOUND = 127


def run_command(container: Container) -> int:
    """Run the container's command. Without one, a task completes and a service runs for ever."""
    match list(container.request.workload.cmd or ()):
        case []:
            time.sleep(TASK_S if container.request.type == "task" else math.inf)
            return 0
        case ["sh" | "/bin/sh", "-c", script]:
            return run_script(container, script)
        case words:
            return run_script(container, shlex.join(words))


def run_script(container: Container, script: str) -> int:
    code = 0
    for command in script.split(";"):
        match shlex.split(command):
            case ["exit", number]:
                return int(number)
            case words:
                code = _run_words(container, words)
    return code


def _run_words(container: Container, words: list[str]) -> int:
    match words:
        case [] | ["true"]:
            pass
        case ["false"]:
            return 1
        case ["sleep", seconds]:
            time.sleep(float(seconds))
        case ["trap", "", "TERM"]:
            container.stop_delay_s = math.inf
        case ["mkdir", "-p", path]:
            container.resolve_path(path).mkdir(parents=True, exist_ok=True)
        case ["cat", path]:
            container.print(container.read_file(path).removesuffix("\n"))
        case ["echo", *text, ">", path]:
            container.write_file(path, " ".join(text) + "\n")
        case ["echo", *text, ">>", path]:
            container.write_file(path, container.read_file(path) + " ".join(text) + "\n")
        case ["echo", *text, ">&2"]:
            container.print(" ".join(text), STDERR)
        case ["echo", *text]:
            container.print(" ".join(text), STDOUT)
        case _:
            container.print(f"sh: {words[0]}: not found", STDERR)
            return NOT_FOUND
    return 0
