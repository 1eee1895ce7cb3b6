"""The names that people read for the kinds of backup runs."""


def format_run_kind(kind: str) -> str:
    """Return the name of a kind. Rows and responses call a restore test `proof`."""
    return "restore test" if kind == "proof" else kind
