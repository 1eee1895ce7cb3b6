"""`completion`: prints the script with which a shell completes verbs, options and names of deployments."""

import click
from click.shell_completion import get_completion_class

from dmsweb.cli.common.session import Session, cli_command

# Click's scripts call the command by its name. In a checkout it is not on the PATH, so they must call what was typed.
SCRIPT_PATCHES = {
    "bash": (("=bash_complete $1)", "=bash_complete $1 2>/dev/null)"),),
    "zsh": (
        ("    (( ! $+commands[dms] )) && return 1\n", ""),
        ("=zsh_complete dms)", "=zsh_complete ${(Q)words[1]} 2>/dev/null)"),
    ),
    "fish": (("=(commandline -t) dms)", "=(commandline -t) (commandline -opc)[1] 2>/dev/null)"),),
}


@cli_command(
    "completion", help='Print a completion script: eval "$(dms site completion bash)", or zsh, or fish.'
)
@click.argument("shell", type=click.Choice(sorted(SCRIPT_PATCHES)))
def completion(session: Session, shell: str) -> None:
    """Print the script."""
    kind = get_completion_class(shell)
    assert kind is not None
    script = kind(click.Group(), {}, "dms", "_DMS_COMPLETE").source()
    for text, instead in SCRIPT_PATCHES[shell]:
        assert text in script, text
        script = script.replace(text, instead)
    session.show({"shell": shell, "script": script}, lambda out: click.echo(script))
