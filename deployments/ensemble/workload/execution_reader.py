"""Reads the `execution` of an allocation. The members read themselves; this adds what each type of executor needs."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields.reader import FieldReader, MapShape, open_field_reader
from deployments.ensemble.names import MAX_IMAGE, VARIABLE, is_image
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree, tree_to_json
from deployments.ensemble.workload import options
from deployments.ensemble.workload.files import FILES, FileSpec, is_http_url, read_url_checksum
from deployments.ensemble.workload.hooks import SHELL
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.virtual_machine import (
    DISKS_MAX,
    FILES_FOLDER,
    FULL_NAME,
    VmDiskSpec,
    format_disk_path,
)
from deployments.formats.entries import is_digest
from node.machines.rules.executors import (
    BUILT_IN_EXECUTORS,
    get_abilities,
    is_known_executor,
    list_executor_names,
)

# An operating system needs more time to end than a container.
GUEST_GRACE_NS: Final = 30 * 10**9
# Without arguments, a guest of Firecracker ends when it reboots, and reboots when its kernel panics.
FIRECRACKER_ARGS: Final = "console=ttyS0 reboot=k panic=1"
_UNKNOWN_FIELD_HINTS: Final = {
    "args": "did you mean `cmd`?",
    "cgroup_parent": "it has no effect: the node keeps its workloads in control groups of its own",
    "command": "did you mean `cmd`?",
    "env": "did you mean `environment`?",
    "storage_opt": "it has no effect: write `resources.disk.size`",
    "working_dir": "did you mean `working_directory`?",
}
# Members that people write, and that no stored workload has.
_INPUT_ONLY_FIELDS: Final[schema_fragments.Schema] = {
    "type": schema_fragments.build_enum_schema(tuple(BUILT_IN_EXECUTORS), "must be the same as `executor`"),
    "root_file_system": schema_fragments.build_text_schema("firecracker: an alias of `image`"),
    "checksum": schema_fragments.build_text_schema(
        "vm: the checksum of an `image` that is a URL, as sha256:.. or sha512:.."
    ),
}
SCHEMA: Final = schema_fragments.build_object_schema(
    _INPUT_ONLY_FIELDS | Workload.build_property_schemas(),
    "the image or program to run, and its options",
    "type",
)


def _list_syntax_fields(syntax: str) -> set[str]:
    return {
        "type",
        *(name for name, declared in Workload.get_declared_fields().items() if syntax in declared.of),
    }


_GUEST: Final = MapShape(
    "vm execution",
    _list_syntax_fields("vm") | {"checksum"},
    quiet={"root_file_system": "image"},
    hints={"cmd": "a virtual machine runs what its image starts; write `user_data`"},
)
SHAPES: Final = {
    name: MapShape(
        f"{name} execution",
        _list_syntax_fields(name),
        hints=_UNKNOWN_FIELD_HINTS,
        unknown="passed to the executor unchecked",
        # A field of another executor is no misspelling, and the executor decides what it can do with it.
        tolerated={"network", *Workload.get_declared_fields()},
    )
    for name in ("docker", "containerd", "process")
} | {
    "vm": _GUEST,
    "firecracker": MapShape("firecracker execution", _GUEST.known, {"initrd_path": "initrd"}, _GUEST.quiet),
}


def read_execution(parent: FieldReader, executor: str) -> Workload:
    """Return the workload of the allocation whose members are `parent`."""
    node = parent.find("execution", required="write `execution: {type: docker, image: NAME}`")
    if node is None:
        return Workload()
    path = join_field_path(parent.path, "execution")
    if not isinstance(node, Mapping):
        open_field_reader(parent.context, SHAPES["docker"], node, path)
        return Workload()
    execution_type = _read_type(node)
    if not is_known_executor(execution_type):
        type_node = node.items.get("type")
        parent.report.error(
            join_field_path(path, "type"),
            type_node.mark if type_node is not None else node.mark,
            f"unsupported execution type {execution_type[:60]!r}"
            if execution_type
            else "execution needs `type`",
            f"one of: {', '.join(list_executor_names())}",
        )
        return Workload()
    if executor and executor != execution_type:
        parent.report.error(
            join_field_path(path, "type"),
            node.locate_key("type"),
            f"the execution type is {execution_type}, the executor is {executor}",
            "make them equal",
        )
    field_nodes = _flatten_params(node)
    syntax = get_abilities(execution_type).execution_syntax
    if not syntax:
        return Workload.from_params(
            {key: tree_to_json(value) for key, value in field_nodes.items() if key != "type"}, execution_type
        )
    flat = Mapping(field_nodes, node.mark, node.marks)
    execution = FieldReader(parent.context, SHAPES[syntax], flat, path, node.locate_key("type"))
    workload, shape = _READERS[syntax](execution), SHAPES[syntax]
    # Those unknown members that are no error stay, so that a stored text still gives the workload that runs.
    if unknown := field_nodes.keys() - shape.known - shape.older.keys() - shape.quiet.keys():
        workload = Workload.from_params(
            workload.document() | {key: tree_to_json(field_nodes[key]) for key in unknown}
        )
    return replace(workload, type=normalize_executor(execution_type))


def normalize_executor(executor: str) -> str:
    """Return the executor that runs an execution of this type."""
    return get_abilities(executor).alias_of or executor


def _read_type(node: Mapping) -> str:
    type_node = node.items.get("type")
    if isinstance(type_node, Scalar) and (type_node.value is not None or type_node.text == "null"):
        return type_node.text
    return ""


def _flatten_params(node: Mapping) -> dict[str, Tree]:
    """Return the members on one level: those in `params` of the V1 form move up."""
    params = node.items.get("params")
    if not isinstance(params, Mapping):
        return {key: value for key, value in node.items.items() if key != "params"}
    outer = {key: value for key, value in node.items.items() if key != "params"}
    return params.items | outer


def _read_container(reader: FieldReader) -> Workload:
    workload = Workload.read(reader, without=("image", "secret_environment"))
    builds = "build" in reader.shape.known and reader.find("build") is not None
    image = reader.read_text(
        "image", required="" if builds else "the image to run, such as `image: alpine:3.20`"
    )
    if builds and not image:
        image = (
            reader.path.removesuffix(".execution").rpartition(".")[2].lower()
        )  # the name of its allocation
    if image and not is_image(image):
        hint = f"registry/name:tag, the name in small letters, at most {MAX_IMAGE} characters"
        reader.error("image", f"{image[:80]!r} is no image name", hint)
    return replace(workload, image=image)


def _read_docker(reader: FieldReader) -> Workload:
    # Secrets may stand among the plain variables, too.
    return replace(
        _read_container(reader),
        secret_environment=options.SECRET_VARIABLES.read(reader, "secret_environment"),
    )


def _read_containerd(reader: FieldReader) -> Workload:
    workload = _read_container(reader)
    return replace(workload, runtime=workload.runtime or "runc")


def _read_process(reader: FieldReader) -> Workload:
    workload, cmd_node = Workload.read(reader, without=("environment",)), reader.find("cmd")
    if not workload.cmd and (cmd_node is None or isinstance(cmd_node, Sequence)):
        reader.error("cmd", "process execution needs `cmd`", f"write `cmd: {SHELL}`")
    return replace(
        workload,
        environment=options.make_variables_type(*options.ONLY_DOCKER, VARIABLE).read(reader, "environment"),
    )


def _read_vm(reader: FieldReader) -> Workload:
    """Read a virtual machine. An uploaded or downloaded disk or kernel becomes one of its `files`."""
    workload = Workload.read(reader, without=("image", "kernel_image", "initrd", "disks"))
    files = list(workload.files)
    if any(file.is_inline or not file.read_only for file in files):
        message = "a virtual machine only reads uploaded files and downloads"
        reader.error(FILES, message, "write `{path, bundle}`, or `{path, url, checksum}`")
    image, kernel, initrd = (
        _read_vm_file(reader, key, f"{FILES_FOLDER}/{key}", files)
        for key in ("image", "kernel_image", "initrd")
    )
    if not image and not kernel:
        reader.error("image", "a vm execution needs `image`, or `kernel_image`", "${folder:disk.qcow2}")
    disks = tuple(_read_disks(reader, files))
    grace_ns = GUEST_GRACE_NS if workload.stop_grace_period is None else workload.stop_grace_period
    return replace(
        workload,
        image=image,
        kernel_image=kernel,
        initrd=initrd,
        disks=disks,
        files=tuple(files),
        stop_grace_period=grace_ns,
    )


def _read_vm_file(reader: FieldReader, key: str, place: str, files: list[FileSpec]) -> str:
    """Return the path of the file in the member `key`, or the name of an image.

    An uploaded or downloaded file is added to `files`, and lies at `place`.
    """
    text = reader.read_text(key)
    if is_digest(text):
        files.append(FileSpec(path=place, bundle=text))
        return place
    if key == "image" and is_http_url(text):
        files.append(FileSpec(path=place, url=text, checksum=read_url_checksum(reader, key, text)))
        return place
    if text and not text.startswith("/") and not (key == "image" and FULL_NAME.fullmatch(text)):
        message = f"{text[:80]!r} is neither an uploaded file nor an absolute path"
        reader.error(key, message, f"write `{key}: ${{folder:{text[:80]}}}`, which uploads it")
    return text


def _read_disks(reader: FieldReader, files: list[FileSpec]) -> Iterator[VmDiskSpec]:
    rows = reader.read_list("disks")
    if len(rows) > DISKS_MAX:
        reader.error("disks", f"a virtual machine has at most {DISKS_MAX} further disks")
    for number, (path, item) in enumerate(rows[:DISKS_MAX], 1):
        if inner := open_field_reader(reader.context, VmDiskSpec.get_shape(), item, path):
            disk = VmDiskSpec.read(inner, without=("image", "checksum"))
            yield replace(disk, image=_read_vm_file(inner, "image", format_disk_path(number), files))


def _read_firecracker(reader: FieldReader) -> Workload:
    workload = _read_vm(reader)
    if not workload.kernel_image:
        return workload
    arguments = workload.kernel_args or FIRECRACKER_ARGS
    if workload.image and "root=" not in arguments:
        arguments += " root=/dev/vda rw"  # Firecracker tells the kernel this by itself
    return replace(workload, kernel_args=arguments)


_READERS: Final[dict[str, Callable[[FieldReader], Workload]]] = {
    "docker": _read_docker,
    "containerd": _read_containerd,
    "process": _read_process,
    "vm": _read_vm,
    "firecracker": _read_firecracker,
}
