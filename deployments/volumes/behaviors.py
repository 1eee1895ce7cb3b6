"""Behaviors of volumes: list, create, delete and assign them, and answer an orchestrator about its own."""

from capabilities.limits.locks import hold_cache_lock
from capabilities.people.naming import filter_by_owned_name, require_owner_in_name
from capabilities.people.services import resolve_identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments
from deployments.browse.rules import CHANGING, validate_file_path
from deployments.caches.services import clear_remote_cache
from deployments.exec.services import create_exec_session
from deployments.remote.allocation_messages import Done
from deployments.rules.sharing import Level
from deployments.rules.storage_consumers import StorageConsumers
from deployments.transfers.incoming import finalize_incoming_copy, open_incoming_copy
from deployments.transfers.services import create_empty_volume
from deployments.volumes import messages, removal
from deployments.volumes import site_services as elsewhere
from deployments.volumes.messages import (
    Declared,
    VolumeAssignRequest,
    VolumeCreateRequest,
    VolumeDeleteRequest,
    VolumeDeleteResponse,
    VolumeFilesRequest,
    VolumeFilesResponse,
    VolumeInfoRequest,
    VolumeInfoResponse,
    VolumeItem,
    VolumeListRequest,
    VolumeListResponse,
    VolumeMount,
)
from deployments.volumes.removal import delete_volume
from deployments.volumes.selectors import (
    FILES,
    collect_volume_references,
    list_volume_mounts,
    load_disk_quota,
    require_volume_permission,
    volumes_visible_to,
)
from deployments.volumes.site_selectors import find_hosted_cache, list_hosted_volumes
from deployments.worker_interfaces import ExecCommand
from node.actors.registry import Call, behavior
from node.machines.rules.instances import to_public_allocation_id
from node.models import Node, Volume
from node.peers.selectors.machines import MachineNames, select_nameable_nodes
from node.peers.services.remote_nodes import resolve_any_site_node
from node.selectors import find_node, node_named
from node.volumes.rules import JOB_CACHE_VOLUME

SHOWN = 10


@behavior("/dms/node/volume/list", request=VolumeListRequest, response=VolumeListResponse)
def volume_list(call: Call, request: VolumeListRequest) -> VolumeListResponse:
    """List the volumes of the caller and their teams, with their sizes. Administrators see those of all people."""
    rows = volumes_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=_resolve_node(request.node))
    sizes = list(rows.values_list("used_bytes", flat=True))
    page = list(rows.order_by("-used_bytes", "name", "pk")[request.offset : request.offset + request.limit])
    users = collect_volume_references(page, call.invoker)
    items = [_build_volume_item(row, users[row.pk]) for row in page]
    return VolumeListResponse(volumes=items, total=len(sizes), used_bytes=sum(sizes))


@behavior("/dms/node/volume/info", request=VolumeInfoRequest, response=VolumeInfoResponse)
def volume_info(call: Call, request: VolumeInfoRequest) -> VolumeInfoResponse:
    """Show a volume: its size, its last use, its owner's quota, and the allocations that mount it."""
    row = resolve_requested_volume(call, request)
    users = collect_volume_references([row], call.invoker)[row.pk]
    used, limit = load_disk_quota(row.owner)
    return VolumeInfoResponse(
        **_build_volume_item(row, users).model_dump(),
        mounts=[
            VolumeMount(
                allocation=to_public_allocation_id(mount.allocation_id),
                deployment=mount.deployment_name,
                waits=mount.waits,
                destination=mount.destination,
                read_only=mount.read_only,
                written_bytes=mount.written_bytes,
                limit_bytes=mount.limit_bytes,
            )
            for mount in list_volume_mounts(row, users.allocations)
        ],
        quota_used_bytes=used,
        quota_bytes=limit,
    )


@behavior(
    "/dms/node/volume/create",
    request=VolumeCreateRequest,
    response=VolumeItem,
    changes=True,
    repeatable=True,
    audit="create the volume {Name:volume}[ on {Node}]",
)
def volume_created(call: Call, request: VolumeCreateRequest) -> VolumeItem:
    """Create an empty volume. Deployments that mount it run on its node."""
    # Parallel requests for one name would replace each other's unfinished volume.
    with hold_cache_lock(f"volume-create:{call.invoker.pk}:{request.name}"):
        existing = Volume.objects.filter(
            owner=call.invoker, name=request.name, delete_wanted=False, incoming_at=None
        )
        if other := existing.select_related("node").first():
            text = f"you have a volume called {other.name} already, on {other.node.name}"
            raise Refusal(
                "volume_exists", text, status=409, hint=f"{DMS} volumes copy brings it to another machine"
            )
        node = resolve_any_site_node(request.node) if request.node else call.node
        return _build_volume_item(
            create_empty_volume(call.invoker, node, request.name, call.now), StorageConsumers([])
        )


@behavior(
    "/dms/node/volume/delete",
    request=VolumeDeleteRequest,
    response=VolumeDeleteResponse,
    changes=True,
    audit="delete the volume {Name:volume}",
    share=Level.MANAGE,
)
def volume_delete(call: Call, request: VolumeDeleteRequest) -> VolumeDeleteResponse:
    """Delete a volume with all its files. The request is refused while a deployment mounts it or waits to.

    The volume of a stopped deployment needs `Force`. With a node of another site, `.job-cache` is the caller's cache.
    """
    is_own_cache = request.name == JOB_CACHE_VOLUME and not (request.id or request.owner)
    if is_own_cache and request.node and (node := _resolve_node(request.node)).site:
        used_bytes = clear_remote_cache(call.invoker, node)
        return VolumeDeleteResponse(ok=True, name=request.name, node=node.name, used_bytes=used_bytes)
    row = resolve_requested_volume(call, request)
    require_volume_permission(call.invoker, row, call.path)
    if not (request.id or request.owner):
        require_owner_in_name(call.invoker, request.name, row.owner, row.name)
    if not request.force:
        removal.require_no_stopped_deployment(row, call.invoker)
    removal.delete_volume(row, call.invoker)
    return VolumeDeleteResponse(
        ok=True,
        name=row.name,
        node=row.node.name,
        used_bytes=row.used_bytes,
        keeps_results=removal.holds_results(row) or None,
    )


@behavior(
    FILES,
    request=VolumeFilesRequest,
    response=VolumeFilesResponse,
    changes=True,
    repeatable=True,
    audit="work on the files of the volume {Name:volume}",
    share=Level.USE,
)
def volume_files(call: Call, request: VolumeFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume. The response contains a ticket for a WebSocket that carries them."""
    row = resolve_requested_volume(call, request)
    require_volume_permission(call.invoker, row, call.path)
    if call.source == "peer":
        raise Refusal("files_need_login", "files need a login or an API token of this site", status=409)
    if request.files in CHANGING:
        removal.require_non_dataset_volume(row)
    command = ExecCommand(files=request.files, argv=(validate_file_path(request.path),))
    return issue_volume_files_ticket(call, row, command, "/ws/exec/")


@behavior(
    "/dms/node/volume/assign",
    request=VolumeAssignRequest,
    response=VolumeItem,
    changes=True,
    audit="give the volume {Name:volume} to {To}",
)
def volume_assign(call: Call, request: VolumeAssignRequest) -> VolumeItem:
    """Say whose volume on another site one is that several people used, or whose owner is unknown.

    With `Node`, this also names a volume that this site does not list.
    """
    if not can_see_all_deployments(call.invoker):
        detail = "only an administrator or an operator says whose a volume is"
        raise Refusal("not_authorized", detail, status=403, capability=call.path)
    owner = resolve_identity(request.to, f"{DMS} people list shows the people of this site")
    rows = volumes_visible_to(call.invoker).exclude(node__site="").filter(name=request.name)
    rows = rows.filter(pk=request.id) if request.id else rows.filter(stored_as=request.name)
    node = _resolve_node(request.node) if request.node else None
    places = {(row.node, row.stored_as) for row in (rows.filter(node=node) if node else rows)}
    if not places and node is not None and node.site and not request.id:
        places = {(node, request.name)}
    if len(places) != 1:
        raise Refusal(
            "ambiguous" if places else "not_found",
            f"{len(places) or 'no'} machines of other sites have a volume {request.name} that is not one person's",
            status=409 if places else 404,
            hint=f"name its machine or its id: {DMS} volumes assign NAME --to PERSON --node MACHINE",
        )
    row = elsewhere.assign_remote_volume(*places.pop(), owner, request.new_name or request.name)
    return _build_volume_item(row, collect_volume_references([row], call.invoker)[row.pk])


def _resolve_node(text: str) -> Node:
    """Return the node with this name or id, which may be one of another site."""
    node = find_node(select_nameable_nodes(), text)
    if node is None and (place := MachineNames().find_place(text)):
        node = Node.known.filter(peer_id=place.id).first()
    return node if node and node.site else node_named(text)


def resolve_requested_volume(call: Call, request: VolumeInfoRequest) -> Volume:
    """Return the one volume that a request names. Raise Refusal if the caller sees none, or several."""
    key = f"{request.owner}/{request.name}" if request.owner else request.name
    rows = volumes_visible_to(call.invoker)
    if request.node:
        rows = rows.filter(node=_resolve_node(request.node))
    if request.id:
        rows = rows.filter(pk=request.id)
    matches = list(filter_by_owned_name(rows, call.invoker, key, what="volumes").order_by("pk")[: SHOWN + 1])
    if not matches:
        refusal = not_found("volume", request.name)
        refusal.hint = f"{DMS} volumes list shows the volumes that you may see"
        raise refusal
    if len(matches) > 1:
        places = ", ".join(
            f"{row.owner or 'nobody'} on {row.node.name} (id {row.pk})" for row in matches[:SHOWN]
        )
        raise Refusal(
            "ambiguous",
            f"several volumes are called {request.name}: those of {places}",
            status=409,
            hint=f"choose one by its machine, its owner or its id, as in {DMS} volumes show NAME --id {matches[0].pk}",
        )
    return matches[0]


def _build_volume_item(row: Volume, users: StorageConsumers) -> VolumeItem:
    declared = Declared(deployment=row.deployment_name, allocation=row.allocation_name, path=row.destination)
    return VolumeItem(
        id=row.pk,
        name=row.name,
        node=row.node.name,
        peer=row.node.peer_id,
        site=row.node.site,
        unnamed=declared if row.deployment_name else None,
        missing=row.missing_at is not None,
        disputed=row.disputed,
        half_made=row.incoming_at is not None,
        owner=row.owner.did if row.owner else "",
        owner_name=str(row.owner) if row.owner else "",
        team=row.team or "",
        used_bytes=row.used_bytes,
        measured_at=row.measured_at.isoformat() if row.measured_at else None,
        mounted_at=row.mounted_at.isoformat() if row.mounted_at else None,
        created_at=row.created_at.isoformat(),
        mounted_by=[to_public_allocation_id(key) for key in users.allocations],
        later=users.later,
        stopped=users.stopped,
        others=users.others,
    )


@behavior(messages.LIST, request=messages.StoredListRequest, response=messages.StoredList)
def stored_list(call: Call, request: messages.StoredListRequest) -> messages.StoredList:
    """List the volumes that the jobs of the calling site have on this one, with their sizes."""
    whole = list_hosted_volumes(call.invoker).filter(incoming_at=None)
    rows = list(whole.filter(pk__gt=request.after).order_by("pk")[: messages.AT_ONCE])
    return messages.StoredList(
        volumes=[
            messages.StoredVolume(
                peer=row.node.peer_id,
                name=row.name,
                used_bytes=row.used_bytes if row.measured_at else None,
                missing=row.missing_at is not None,
                last_allocation=row.last_allocation,
                deployment_name=row.deployment_name,
                allocation_name=row.allocation_name,
                destination=row.destination,
            )
            for row in rows
        ],
        next=rows[-1].pk if len(rows) == messages.AT_ONCE else 0,
    )


@behavior(
    messages.DELETE,
    request=messages.DeleteRequest,
    response=messages.Deleted,
    changes=True,
    audit="delete its volume {Name}",
)
def stored_delete(call: Call, request: messages.DeleteRequest) -> messages.Deleted:
    """Delete a volume of the calling site with all its files. The request is refused while a job mounts it."""
    row = find_hosted_cache(call.invoker, request.peer, request.name) or _require_volume(call, request)
    delete_volume(row, call.invoker)
    return messages.Deleted(used_bytes=row.used_bytes)


@behavior(
    messages.FILES,
    request=messages.StoredFilesRequest,
    response=VolumeFilesResponse,
    changes=True,
    audit="work on the files of its volume {Name}",
)
def stored_files(call: Call, request: messages.StoredFilesRequest) -> VolumeFilesResponse:
    """Work on the files of a volume of the calling site. The response is a ticket for a WebSocket of this site."""
    path, *numbers = request.command
    command = ExecCommand(files=request.files, argv=(validate_file_path(path), *numbers))
    return issue_volume_files_ticket(call, _require_volume(call, request), command, "/ws/site/exec/")


@behavior(
    messages.RECEIVE,
    request=messages.ReceiveRequest,
    response=messages.Receiving,
    changes=True,
    audit="copy its volume {Name} here",
)
def stored_receive(call: Call, request: messages.ReceiveRequest) -> messages.Receiving:
    """Begin or continue the copy of a volume of the calling site. It counts as disk, and nothing can mount it."""
    row = open_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return messages.Receiving(whole=not row.incoming_at)


@behavior(
    messages.KEEP,
    request=messages.ReceiveRequest,
    response=Done,
    changes=True,
    audit="finish the copy of its volume {Name}",
)
def stored_keep(call: Call, request: messages.ReceiveRequest) -> Done:
    """Make a copy of the calling site a volume, because it is whole."""
    finalize_incoming_copy(_require_node(request), call.invoker, request, call.now)
    return Done(ok=True)


def _require_node(request: messages.StoredName) -> Node:
    node = Node.objects.filter(peer_id=request.peer).first()
    if node is None:
        raise Refusal("not_taken", f"this site has no machine {request.peer}", status=404)
    return node


def _require_volume(call: Call, request: messages.StoredName) -> Volume:
    row = list_hosted_volumes(call.invoker).filter(node__peer_id=request.peer, name=request.name).first()
    if row is None:
        raise not_found("volume", request.name)
    return row


def issue_volume_files_ticket(
    call: Call, volume: Volume, command: ExecCommand, socket_path: str
) -> VolumeFilesResponse:
    """Issue the ticket for work on the files of a volume. `socket_path` is the path of the WebSocket."""
    session, ticket = create_exec_session(
        allocation=None,
        volume=volume,
        owner=call.invoker,
        command=command,
        source=call.source,
        remote_addr=call.remote_addr,
        now=call.now,
    )
    return VolumeFilesResponse(
        ticket=ticket, path=f"{socket_path}{ticket}/", expires_at=session.expires_at.isoformat()
    )
