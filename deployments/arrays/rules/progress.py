"""The progress of an array in words, for notices, pages and the command line."""


def format_task_counts(total: int, *, done: int, **others: int) -> str:
    """Return the numbers of tasks in words, such as `7 of 10 done, 1 failed`."""
    more = (f"{count:,} {state}" for state, count in others.items() if count)
    return ", ".join([f"{done:,} of {total:,} done", *more])
