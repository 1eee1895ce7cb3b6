"""Carries out RUN with its mounts. The image keeps nothing of them, not even the empty places at which they were."""

import hashlib
import json
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from deployments.images.dockerfile import (
    SCRIPTS,
    SHELL,
    DockerfileError,
    Heredoc,
    format_shell_exports,
)
from workers.docker.rules.build_instructions import BIND, CACHE, SECRET, TMPFS, RunMount
from workers.docker.rules.documents import NewMount
from workers.images.building import caches
from workers.images.building.files import MOUNT_POINT, BuildFiles
from workers.images.building.layer import LayerWriter, fingerprint_tar_entry
from workers.images.building.trees import FileTree, follow_links, list_missing_folders
from workers.images.building.workbench import RunExtras, RunResult, Workbench

# The engine copies the variables of a container into its image, so secret ones come in this file.
VARIABLES: Final = "/dev/.variables"
# Every container has file systems of its own here, so a mount below them leaves nothing in the image.
NOT_OF_IMAGE: Final = ("/dev/", "/proc/", "/sys/")


@dataclass(frozen=True, slots=True, kw_only=True)
class RunCommand:
    """One RUN. The `stage` of each mount is the id of an image by now.

    `secrets` and `variables` reach the command, but no image, and their values do not decide whether it runs again.
    The same holds for the machine's `proxies`.
    """

    words: Sequence[str]
    mounts: Sequence[RunMount] = ()
    script: Heredoc | None = None
    offline: bool = False
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    proxies: Mapping[str, str] = field(default_factory=dict, repr=False)


class RunStep:
    """Runs one command in an image. With `anew`, the build begins with empty caches."""

    def __init__(
        self, bench: Workbench, files: BuildFiles, image: str, command: RunCommand, *, anew: bool
    ) -> None:
        self._bench, self._files, self._image, self._command, self._anew = bench, files, image, command, anew
        for mount in command.mounts:
            if mount.required and mount.name not in command.secrets:
                raise DockerfileError(
                    f"the secret {mount.name[:60]} is missing; add it to `secrets` of the build"
                )
        self._mounts = [
            mount for mount in command.mounts if mount.kind != SECRET or mount.name in command.secrets
        ]

    def build_image(self, extra_key: object) -> tuple[str, bool]:
        """Return the new image, and whether an earlier build made it of the same command, files and `extra_key`."""
        command = self._command
        with self._files.open_layer() as bound:
            for number, mount in enumerate(self._mounts):
                if mount.kind == BIND or (mount.kind == CACHE and self._files.caches is None):
                    self._pack(mount, bound, f"/{number}")
            if command.script:
                bound.add_file("/script", command.script.content.encode(), 0o755)
            mounts = [
                (mount.kind, mount.target, mount.name, mount.variable, mount.read_only)
                for mount in self._mounts
            ]
            parts = [self._image, command.words, command.offline, mounts, bound.digest, extra_key]
            return self._bench.get_or_build_step(parts, partial(self._execute, bound))

    def _execute(self, bound: LayerWriter) -> str:
        targets = [
            mount.target
            for mount in self._mounts
            if mount.target and not mount.target.startswith(NOT_OF_IMAGE)
        ]
        with ExitStack() as stack:
            before = stack.enter_context(self._files.open_tree(self._image))
            stubs = {
                place
                for target in targets
                for place in list_missing_folders(before, follow_links(before, target)[0])
            }
            words, extras = self._prepare_command(stack, bound, before)
            run_result = stack.enter_context(
                self._bench.run_command(self._image, words, extras, offline=self._command.offline)
            )
            image = self._merge_volume_changes(run_result, before)
        return self._remove_mount_stubs(image, stubs)

    def _prepare_command(
        self, stack: ExitStack, bound: LayerWriter, image_files: FileTree
    ) -> tuple[Sequence[str], RunExtras]:
        """Return the command line, and what its container mounts until the `stack` is closed."""
        command, words = self._command, self._command.words
        hidden = stack.enter_context(self._files.open_layer())
        variables = dict(command.variables)
        # Only a shell can read the variables, and a proxy must not break the build of an image without one.
        if command.proxies and follow_links(image_files, SHELL[0])[1] is not None:
            variables |= command.proxies
        for number, mount in enumerate(self._mounts):
            if mount.kind == SECRET and mount.target:
                hidden.add_file(f"/{number}", command.secrets[mount.name], mount.mode, mount.owner)
            if mount.variable:
                variables[mount.variable] = command.secrets[mount.name].decode(errors="surrogateescape")
        if variables:
            hidden.add_file(
                "/variables", format_shell_exports(variables).encode(errors="surrogateescape"), 0o444
            )
            words = [*SHELL, f'. {VARIABLES}; exec "$@"', "sh", *words]
        folder = ""
        if bound.size or hidden.size:
            folder = stack.enter_context(self._files.unpack_into_volume(self._image, bound, hidden))
        cache_folders = self._acquire_caches(stack)
        binds = [
            _build_bind_mount(
                str(cache_folders.get(_compute_cache_key(mount)) or f"{folder}/{number}"),
                mount.target,
                read_only=mount.read_only,
            )
            for number, mount in enumerate(self._mounts)
            if mount.target and mount.kind != TMPFS
        ]
        if command.script:
            binds.append(
                _build_bind_mount(f"{folder}/script", f"{SCRIPTS}/{posixpath.basename(command.script.name)}")
            )
        if variables:
            binds.append(_build_bind_mount(f"{folder}/variables", VARIABLES))
        tmpfs = {mount.target: _format_tmpfs_options(mount) for mount in self._mounts if mount.kind == TMPFS}
        logins = [address.encode() for address in command.proxies.values() if "@" in address]
        return words, RunExtras(
            binds, tmpfs, [*command.secrets.values(), *logins], _track_growth(list(cache_folders.values()))
        )

    def _acquire_caches(self, stack: ExitStack) -> dict[str, Path]:
        """Return the folders of the caches by their keys. All builds take them in one order, so none waits for ever."""
        if self._files.caches is None:
            return {}
        cache_mounts = {_compute_cache_key(mount): mount for mount in self._mounts if mount.kind == CACHE}
        return {
            key: stack.enter_context(
                self._files.caches.acquire(
                    key, partial(self._fill, mount), shared=mount.shared, anew=self._anew
                )
            )
            for key, mount in sorted(cache_mounts.items())
        }

    def _fill(self, mount: RunMount, folder: Path) -> None:
        with self._files.open_layer() as layer:
            self._pack(mount, layer, f"/{caches.FILES}")
            self._files.unpack(self._image, layer, folder)

    def _pack(self, mount: RunMount, layer: LayerWriter, place: str) -> None:
        """Add what a mount begins with. Its top is never a link, which the engine would follow on its own machine."""
        if mount.kind == CACHE and not mount.stage:
            layer.add_folder(place, mount.mode, mount.owner)
            return
        with self._files.open_tree(mount.stage) as tree:
            path, path_info = follow_links(tree, mount.source)
            if path_info is None:
                raise DockerfileError(
                    f"--mount: {'its image' if mount.stage else 'the folder'} has no {path[:200]}"
                )
            size = layer.size
            for name, entry, content in tree.walk(path):
                if entry.isdir() or entry.isreg() or (name and not (entry.ischr() or entry.isblk())):
                    layer.add_below(place, name, entry, content)
            if path_info.folder and layer.size == size:
                layer.add_folder(place, 0o755)
            elif layer.size == size:
                raise DockerfileError(f"--mount: {path[:200]} is no file or folder")

    def _merge_volume_changes(self, run_result: RunResult, before: FileTree) -> str:
        """Return the image with what the command has changed in its volumes. BuildKit has no volumes during a build."""
        with self._files.open_layer() as layer:
            for place, volume in sorted(run_result.volumes.items()):
                path, path_info = follow_links(before, place)
                inner = tuple(
                    f"{volume_path[len(path) + 1 :]}/"
                    for volume_path in run_result.volumes
                    if volume_path.startswith(f"{path}/")
                )
                old = _hash_entries(before, path) if path_info else {}
                with self._files.open_tree(self._image, volume) as after:
                    new = _hash_entries(after, MOUNT_POINT)
                    for name in sorted(old.keys() - new.keys()):
                        if posixpath.dirname(name) in new and not f"{name}/".startswith(inner):
                            layer.delete(posixpath.join(path, name))
                    changed = {name for name in new if new[name] != old.get(name)}
                    for name, entry, content in after.walk(MOUNT_POINT) if changed else ():
                        if name in changed or (entry.islnk() and entry.linkname in changed):
                            layer.add_below(path, name, entry, content)
            return self._bench.apply_layer(run_result.image, layer)

    def _remove_mount_stubs(self, image: str, stubs: Iterable[str]) -> str:
        """Return the image without the files and folders that the engine has made for mounts, if they stayed empty."""
        gone: set[str] = set()
        with self._files.open_tree(image) as tree, self._files.open_layer() as layer:
            for path in sorted(stubs, reverse=True):
                if follow_links(tree, path) != (path, None) and _is_empty(tree, path, gone):
                    gone.add(path)
            for path in sorted(gone):
                if posixpath.dirname(path) not in gone:
                    layer.delete(path)
            return self._bench.apply_layer(image, layer)


def _is_empty(tree: FileTree, path: str, gone: set[str]) -> bool:
    with closing(tree.walk(path)) as items:
        return all(
            posixpath.join(path, name) in gone if name else not entry.size and not entry.issym()
            for name, entry, _ in items
        )


def _hash_entries(tree: FileTree, path: str) -> dict[str, bytes]:
    """Return a hash for each entry of a folder."""
    hashes = {}
    for name, entry, content in tree.walk(path):
        entry.name = name
        summed = hashlib.sha256(fingerprint_tar_entry(entry))
        for data in content:
            summed.update(data)
        hashes[name] = summed.digest()
    return hashes


def _compute_cache_key(mount: RunMount) -> str:
    """Return the name of a cache's folder. As with BuildKit, another owner, mode or beginning makes another cache."""
    parts = [mount.kind, mount.name, mount.stage, mount.source, mount.owner, mount.mode]
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


def _track_growth(folders: Sequence[Path]) -> Callable[[], int]:
    """Return a function that says how many bytes the folders have gained since now."""
    before = sum(map(caches.measure_cache_size, folders))
    return lambda: max(sum(map(caches.measure_cache_size, folders)) - before, 0)


def _build_bind_mount(source: str, target: str, *, read_only: bool = True) -> NewMount:
    return {"Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only}


def _format_tmpfs_options(mount: RunMount) -> str:
    return ",".join(
        ["exec", "ro" if mount.read_only else "rw", *([f"size={mount.size}"] if mount.size else [])]
    )
