"""Behaviors that add templates from Git repositories to the site."""

from pydantic import Field

from deployments.app_templates.folder import edit_template_folder, fetch_template_folder
from deployments.app_templates.services import (
    TemplateRepository,
    add_template_source,
    iter_template_sources,
    remove_template_source,
    serialize_template_source,
)
from deployments.formats.repository import ADDRESS_MAX
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message


class TemplateAddRequest(Message):
    """A Git repository with templates."""

    address: str = Field(
        alias="Address", max_length=ADDRESS_MAX, description="https://HOST/PATH.git#BRANCH:FOLDER"
    )


class TemplateRemoveRequest(Message):
    """A repository whose templates the site has."""

    name: str = Field(alias="Name", max_length=64)


class TemplateSource(Message):
    """A repository with the names of its templates."""

    name: str = Field(alias="Name")
    address: str = Field(alias="Address")
    commit: str = Field(alias="Commit")
    templates: list[str] = Field(alias="Templates")
    wrong: list[str] = Field(alias="Wrong", description="Why other templates of the repository are left out.")


class TemplateListResponse(Message):
    """The repositories."""

    sources: list[TemplateSource] = Field(alias="Sources")


def _build_source_message(source: TemplateRepository) -> TemplateSource:
    return TemplateSource.model_validate(serialize_template_source(source))


@behavior("/dms/node/template/list", request=Empty, response=TemplateListResponse)
def template_list(call: Call, request: Empty) -> TemplateListResponse:
    """List the Git repositories from which the site has templates."""
    return TemplateListResponse(
        sources=[_build_source_message(source) for source in iter_template_sources(fetch_template_folder())]
    )


@behavior(
    "/dms/node/template/add",
    request=TemplateAddRequest,
    response=TemplateSource,
    changes=True,
    audit="add the templates of {Address}",
)
def template_add(call: Call, request: TemplateAddRequest) -> TemplateSource:
    """Offer the templates of a Git repository on the page "New deployment", or bring them up to date."""
    with edit_template_folder() as own:
        return _build_source_message(add_template_source(own, request.address, call.invoker))


@behavior(
    "/dms/node/template/remove",
    request=TemplateRemoveRequest,
    response=TemplateSource,
    changes=True,
    audit="remove the templates {Name}",
)
def template_remove(call: Call, request: TemplateRemoveRequest) -> TemplateSource:
    """Remove the templates of a repository from the site. Deployments stay."""
    with edit_template_folder() as own:
        return _build_source_message(remove_template_source(own, request.name))
