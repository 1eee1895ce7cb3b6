"""The types of the site's answers. Only mypy sees them: `manage.py answers` writes them into `answers.pyi`.

Use them in annotations, as in `answer: answers.PlanResponse`.
"""


def _unchanged(method: object) -> object:
    return method


# For mypy, a function with one of these decorators returns the answer of its path, if that is a literal or `Final`.
of_call = of_helper = of_whole = of_get = of_pages = _unchanged


def __getattr__(name: str) -> type:
    """Stand in for an answer's type when a program reads an annotation, as `inspect.signature` does."""
    if not name[0].isupper():
        raise AttributeError(name)
    return dict
