"""Translate compose files into ensembles.

done = translate(text, project="shop", environ=os.environ, files=reader)
done.text             # the ensemble, None if there is an error
done.errors           # why there is no ensemble, each with its line
done.not_carried      # what the ensemble lacks or says differently, each with its line
"""

from deployments.spec.translate.compose import (
    ProjectOutline,
    find_compose_service_names,
    read_project_outline,
    translate_compose,
)
from deployments.spec.translate.notes import FolderLister, TextFileReader, Translation
from deployments.spec.translate.project.variables import load_variables_quietly

__all__ = [
    "TextFileReader",
    "FolderLister",
    "ProjectOutline",
    "Translation",
    "read_project_outline",
    "find_compose_service_names",
    "translate_compose",
    "load_variables_quietly",
]
