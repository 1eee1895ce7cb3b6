"""Reads the text in the editor of a page: an ensemble, or a compose file."""

from collections.abc import Mapping, Sequence

from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Deployment
from deployments.submission.compose_file import translate_if_compose, translate_next_version


def convert_to_ensemble_text(source: str, deployment: Deployment | None = None) -> str:
    """Return the ensemble for a compose file, and other text as it is. Raises Refusal if the file is invalid."""
    translation = translate_next_version(source, deployment) if deployment else translate_if_compose(source)
    if translation is None:
        return source
    if translation.text is None:
        raise Refusal("invalid_ensemble", "the compose file cannot be converted", hint="see its errors")
    return translation.text


def list_editor_problems(source: str, refusal: Refusal) -> Sequence[Mapping[str, object]]:
    """Return the errors of the text, with their lines, or the refusal's reasons if the text has no errors."""
    errors = (translate_if_compose(source) or parse_ensemble(source)).errors
    documents = [error.document() for error in errors]
    return documents or [dict(reason.document()) for reason in refusal.reasons]
