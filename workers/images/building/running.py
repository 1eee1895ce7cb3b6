"""Carries out RUN with its mounts. The image keeps nothing of them, not even the empty places at which they were."""

from __future__ import annotations

import hashlib
import json
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from workers.executors.docker.rules.dockerfile import SCRIPTS, SHELL, Document, Unbuildable, exported
from workers.executors.docker.rules.documents import NewMount
from workers.executors.docker.rules.instructions.mounts import BIND, CACHE, SECRET, TMPFS, Mount
from workers.images.building import caches
from workers.images.building.files import PLACE, Files
from workers.images.building.layer import Layer, facts_of
from workers.images.building.trees import Tree, followed, missing
from workers.images.building.workbench import Done, Extras, Workbench

# The engine copies the variables of a container into its image, so secret ones come in this file.
VARIABLES: Final = "/dev/.variables"
# Every container has file systems of its own here, so a mount below them leaves nothing in the image.
NOT_OF_IMAGE: Final = ("/dev/", "/proc/", "/sys/")


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """One RUN. The `stage` of each mount is the id of an image by now.

    `secrets` and `variables` reach the command, but no image, and their values do not decide whether it runs again.
    The same holds for the machine's `proxies`.
    """

    words: Sequence[str]
    mounts: Sequence[Mount] = ()
    script: Document | None = None
    offline: bool = False
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    proxies: Mapping[str, str] = field(default_factory=dict, repr=False)


class Run:
    """Runs one command in an image. With `anew`, the build begins with empty caches."""

    def __init__(self, bench: Workbench, files: Files, image: str, command: Command, *, anew: bool) -> None:
        self._bench, self._files, self._image, self._command, self._anew = bench, files, image, command, anew
        for mount in command.mounts:
            if mount.required and mount.name not in command.secrets:
                raise Unbuildable(
                    f"the secret {mount.name[:60]} is missing; add it to `secrets` of the build"
                )
        self._mounts = [one for one in command.mounts if one.kind != SECRET or one.name in command.secrets]

    def result(self, also: object) -> tuple[str, bool]:
        """Return the new image, and whether an earlier build made it of the same command, files and `also`."""
        command = self._command
        with self._files.layer() as bound:
            for number, mount in enumerate(self._mounts):
                if mount.kind == BIND or (mount.kind == CACHE and self._files.caches is None):
                    self._pack(mount, bound, f"/{number}")
            if command.script:
                bound.add_file("/script", command.script.content.encode(), 0o755)
            mounts = [(one.kind, one.target, one.name, one.variable, one.read_only) for one in self._mounts]
            parts = [self._image, command.words, command.offline, mounts, bound.digest, also]
            return self._bench.remembered(parts, partial(self._ran, bound))

    def _ran(self, bound: Layer) -> str:
        targets = [
            one.target for one in self._mounts if one.target and not one.target.startswith(NOT_OF_IMAGE)
        ]
        with ExitStack() as stack:
            before = stack.enter_context(self._files.tree(self._image))
            stubs = {place for target in targets for place in missing(before, followed(before, target)[0])}
            words, extras = self._prepared(stack, bound, before)
            done = stack.enter_context(
                self._bench.ran(self._image, words, extras, offline=self._command.offline)
            )
            image = self._with_volumes(done, before)
        return self._without(image, stubs)

    def _prepared(self, stack: ExitStack, bound: Layer, image_files: Tree) -> tuple[Sequence[str], Extras]:
        """Return the command line, and what its container mounts until the `stack` is closed."""
        command, words = self._command, self._command.words
        hidden = stack.enter_context(self._files.layer())
        variables = dict(command.variables)
        # Only a shell can read the variables, and a proxy must not break the build of an image without one.
        if command.proxies and followed(image_files, SHELL[0])[1] is not None:
            variables |= command.proxies
        for number, mount in enumerate(self._mounts):
            if mount.kind == SECRET and mount.target:
                hidden.add_file(f"/{number}", command.secrets[mount.name], mount.mode, mount.owner)
            if mount.variable:
                variables[mount.variable] = command.secrets[mount.name].decode(errors="surrogateescape")
        if variables:
            hidden.add_file("/variables", exported(variables).encode(errors="surrogateescape"), 0o444)
            words = [*SHELL, f'. {VARIABLES}; exec "$@"', "sh", *words]
        folder = ""
        if bound.size or hidden.size:
            folder = stack.enter_context(self._files.unpacked(self._image, bound, hidden))
        kept = self._caches(stack)
        binds = [
            _bind(str(kept.get(_key(mount)) or f"{folder}/{number}"), mount.target, read_only=mount.read_only)
            for number, mount in enumerate(self._mounts)
            if mount.target and mount.kind != TMPFS
        ]
        if command.script:
            binds.append(_bind(f"{folder}/script", f"{SCRIPTS}/{posixpath.basename(command.script.name)}"))
        if variables:
            binds.append(_bind(f"{folder}/variables", VARIABLES))
        tmpfs = {one.target: _tmpfs_options(one) for one in self._mounts if one.kind == TMPFS}
        logins = [address.encode() for address in command.proxies.values() if "@" in address]
        return words, Extras(binds, tmpfs, [*command.secrets.values(), *logins], _growth(list(kept.values())))

    def _caches(self, stack: ExitStack) -> dict[str, Path]:
        """Return the folders of the caches by their keys. All builds take them in one order, so none waits for ever."""
        if self._files.caches is None:
            return {}
        asked = {_key(mount): mount for mount in self._mounts if mount.kind == CACHE}
        return {
            key: stack.enter_context(
                self._files.caches.held(key, partial(self._fill, mount), shared=mount.shared, anew=self._anew)
            )
            for key, mount in sorted(asked.items())
        }

    def _fill(self, mount: Mount, folder: Path) -> None:
        with self._files.layer() as layer:
            self._pack(mount, layer, f"/{caches.FILES}")
            self._files.unpack(self._image, layer, folder)

    def _pack(self, mount: Mount, layer: Layer, place: str) -> None:
        """Add what a mount begins with. Its top is never a link, which the engine would follow on its own machine."""
        if mount.kind == CACHE and not mount.stage:
            layer.add_folder(place, mount.mode, mount.owner)
            return
        with self._files.tree(mount.stage) as tree:
            path, found = followed(tree, mount.source)
            if found is None:
                raise Unbuildable(
                    f"--mount: {'its image' if mount.stage else 'the folder'} has no {path[:200]}"
                )
            size = layer.size
            for name, entry, content in tree.walk(path):
                if entry.isdir() or entry.isreg() or (name and not (entry.ischr() or entry.isblk())):
                    layer.add_below(place, name, entry, content)
            if found.folder and layer.size == size:
                layer.add_folder(place, 0o755)
            elif layer.size == size:
                raise Unbuildable(f"--mount: {path[:200]} is no file or folder")

    def _with_volumes(self, done: Done, before: Tree) -> str:
        """Return the image with what the command has changed in its volumes. BuildKit has no volumes during a build."""
        with self._files.layer() as layer:
            for place, volume in sorted(done.volumes.items()):
                path, found = followed(before, place)
                inner = tuple(
                    f"{one[len(path) + 1 :]}/" for one in done.volumes if one.startswith(f"{path}/")
                )
                old = _prints(before, path) if found else {}
                with self._files.tree(self._image, volume) as after:
                    new = _prints(after, PLACE)
                    for name in sorted(old.keys() - new.keys()):
                        if posixpath.dirname(name) in new and not f"{name}/".startswith(inner):
                            layer.delete(posixpath.join(path, name))
                    changed = {name for name in new if new[name] != old.get(name)}
                    for name, entry, content in after.walk(PLACE) if changed else ():
                        if name in changed or (entry.islnk() and entry.linkname in changed):
                            layer.add_below(path, name, entry, content)
            return self._bench.with_layer(done.image, layer)

    def _without(self, image: str, stubs: Iterable[str]) -> str:
        """Return the image without the files and folders that the engine has made for mounts, if they stayed empty."""
        gone: set[str] = set()
        with self._files.tree(image) as tree, self._files.layer() as layer:
            for path in sorted(stubs, reverse=True):
                if followed(tree, path) != (path, None) and _is_empty(tree, path, gone):
                    gone.add(path)
            for path in sorted(gone):
                if posixpath.dirname(path) not in gone:
                    layer.delete(path)
            return self._bench.with_layer(image, layer)


def _is_empty(tree: Tree, path: str, gone: set[str]) -> bool:
    with closing(tree.walk(path)) as items:
        return all(
            posixpath.join(path, name) in gone if name else not entry.size and not entry.issym()
            for name, entry, _ in items
        )


def _prints(tree: Tree, path: str) -> dict[str, bytes]:
    """Return a hash for each entry of a folder."""
    found = {}
    for name, entry, content in tree.walk(path):
        entry.name = name
        summed = hashlib.sha256(facts_of(entry))
        for data in content:
            summed.update(data)
        found[name] = summed.digest()
    return found


def _key(mount: Mount) -> str:
    """Return the name of a cache's folder. As with BuildKit, another owner, mode or beginning makes another cache."""
    parts = [mount.kind, mount.name, mount.stage, mount.source, mount.owner, mount.mode]
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


def _growth(folders: Sequence[Path]) -> Callable[[], int]:
    """Return a function that says how many bytes the folders have gained since now."""
    before = sum(map(caches.size_of, folders))
    return lambda: max(sum(map(caches.size_of, folders)) - before, 0)


def _bind(source: str, target: str, *, read_only: bool = True) -> NewMount:
    return {"Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only}


def _tmpfs_options(mount: Mount) -> str:
    return ",".join(
        ["exec", "ro" if mount.read_only else "rw", *([f"size={mount.size}"] if mount.size else [])]
    )
