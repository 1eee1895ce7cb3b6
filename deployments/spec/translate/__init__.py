"""Translate compose files into ensembles.

done = translate(text, project="shop", environ=os.environ, files=reader)
done.text             # the ensemble, None if there is an error
done.errors           # why there is no ensemble, each with its line
done.not_carried      # what the ensemble lacks or says differently, each with its line
"""

from deployments.spec.translate.compose import Outline, outline, services_of, translate
from deployments.spec.translate.notes import LEFT_OUT, Files, Folders, Translation
from deployments.spec.translate.project.variables import variables_at

__all__ = [
    "LEFT_OUT",
    "Files",
    "Folders",
    "Outline",
    "Translation",
    "outline",
    "services_of",
    "translate",
    "variables_at",
]
