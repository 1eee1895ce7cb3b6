"""Messages of the behaviors of images."""

from pydantic import Field

from node.actors.rules.message import Message

NODE = "Name, id, peer id or DID of a node"


class ImageListRequest(Message):
    """The images to list: those of one node, or of all nodes of the site."""

    node: str = Field("", alias="Node", description=f"{NODE}; empty: all nodes.")
    search: str = Field("", alias="Search", max_length=255, description="A part of the name.")
    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class ImageItem(Message):
    """An image on a node. `State` is `here`; `pulling` and `failed` describe the pull of an image."""

    id: str = Field(alias="ID", description="The engine's id of the image; empty before it is there.")
    name: str = Field(alias="Name")
    names: list[str] = Field(alias="Names")
    node: str = Field(alias="Node")
    state: str = Field(alias="State")
    progress: str = Field("", alias="Progress", description="The progress of a pull, or why it failed.")
    size_bytes: int = Field(alias="SizeBytes", description="With the layers that other images share.")
    counted_bytes: int = Field(
        alias="CountedBytes",
        description="The part that counts for the node's disk; shared layers count once.",
    )
    brought: bool = Field(
        alias="Brought", description="This site has pulled it. The site never deletes other images."
    )
    owner: str = Field(alias="Owner", description="DID of the person for whom the site pulled it.")
    owner_name: str = Field(alias="OwnerName")
    team: str = Field("", alias="Team")
    created_at: str = Field(alias="CreatedAt", description="When the site pulled or found it.")
    used_at: str = Field(alias="UsedAt", description="When a container last used it.")
    allocations: list[str] = Field(alias="Allocations", description="Ids of the allocations that use it.")
    containers: list[str] = Field(
        alias="Containers", description="Other containers that use it; only administrators see them."
    )
    later: list[str] = Field(
        default_factory=list,
        alias="Later",
        description="The schedules and arrays that will use it, in words.",
    )
    others: int = Field(alias="Others", description="Number of users that the caller may not see.")


class ImageListResponse(Message):
    """Images, the largest first, with the number and the counted size of all."""

    images: list[ImageItem] = Field(alias="Images")
    total: int = Field(alias="Total")
    counted_bytes: int = Field(alias="CountedBytes")


class ImagePullRequest(Message):
    """The image to pull, and the node that needs it."""

    name: str = Field(alias="Name", min_length=1, max_length=512)
    node: str = Field("", alias="Node", description=f"{NODE}; empty: the node that is asked.")


class ImagePullResponse(Message):
    """`OK` means that the node will pull the image; `/dms/node/image/list` shows the progress."""

    ok: bool = Field(alias="OK")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")


class ImageDeleteRequest(Message):
    """The image to delete: one of its names, or the first 12 or more digits of its id."""

    name: str = Field(alias="Name", min_length=1, max_length=512)
    node: str = Field("", alias="Node", description=f"{NODE}, if several nodes have the image.")


class ImageDeleteResponse(Message):
    """`OK` means that the node deletes the image in a moment, unless somebody starts to use it."""

    ok: bool = Field(alias="OK")
    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
    size_bytes: int = Field(alias="SizeBytes")
