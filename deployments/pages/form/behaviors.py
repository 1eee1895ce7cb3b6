"""Behaviors with which programs use the templates of the form."""

from __future__ import annotations

from pydantic import Field

from capabilities.rules.refusal import Refusal, not_found
from deployments.pages.form.draft import Draft, offered
from deployments.spec.template.rules import Kind
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message


class FieldView(Message):
    """One field of a template."""

    name: str = Field(alias="Name")
    label: str = Field(alias="Label")
    kind: Kind = Field(alias="Kind")
    default: str = Field(alias="Default")
    description: str = Field(alias="Description")


class TemplateView(Message):
    """A template with its fields."""

    name: str = Field(alias="Name")
    about: str = Field(alias="About")
    fields: list[FieldView] = Field(alias="Fields")


class TemplatesResponse(Message):
    """The templates that come with the site, and those that it has added."""

    templates: list[TemplateView] = Field(alias="Templates")


class FillRequest(Message):
    """A template, and values for some of its fields."""

    name: str = Field(alias="Name", max_length=200)
    values: dict[str, str] = Field(
        default_factory=dict, alias="Values", description="As typed into the form."
    )


class FillResponse(Message):
    """The text to deploy."""

    ensemble: str = Field(alias="Ensemble")


@behavior("/dms/node/deployment/list/templates", request=Empty, response=TemplatesResponse)
def templates_list(call: Call, request: Empty) -> TemplatesResponse:
    """List the templates for new deployments."""
    views = [
        TemplateView(
            name=template.name,
            about=template.about,
            fields=[
                FieldView(
                    name=one.name,
                    label=one.label,
                    kind=one.kind,
                    default=one.default,
                    description=one.description,
                )
                for one in template.fields
            ],
        )
        for template in offered().values()
    ]
    return TemplatesResponse(templates=views)


@behavior("/dms/node/deployment/plan/template", request=FillRequest, response=FillResponse)
def template_fill(call: Call, request: FillRequest) -> FillResponse:
    """Return the ensemble that a template yields with these values. Nothing is deployed."""
    if (template := offered().get(request.name)) is None:
        raise not_found("template", request.name)
    if unknown := sorted(request.values.keys() - template.defaults.keys()):
        text, hint = (
            f"{template.name} has no field {unknown[0][:60]!r}",
            f"it has {', '.join(template.defaults)}",
        )
        raise Refusal("invalid_value", text, status=422, hint=hint)
    return FillResponse(ensemble=Draft(template, template.defaults | request.values).ensemble())
