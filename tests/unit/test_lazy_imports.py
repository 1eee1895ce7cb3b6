"""Importing a module must not resolve its own lazy imports."""

import ast
from collections.abc import Iterator

import pytest

from capabilities.rules.product import ROOT
from dmsweb.launch.bytecode import PACKAGES


def iter_names_read_on_import(node: ast.AST) -> Iterator[str]:
    """Skip the bodies and annotations of functions. Those of fields count, because a dataclass reads them."""
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Name():
            yield node.id
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.Lambda():
            children = [*getattr(node, "decorator_list", ()), *node.args.defaults, *node.args.kw_defaults]
        case ast.TypeAlias() | ast.If(test=ast.Compare(left=ast.Name("__name__"))):
            children = []
        case ast.ClassDef(decorator_list=[], bases=[]) | ast.Module():
            children = [child.value if isinstance(child, ast.AnnAssign) else child for child in children]
        case ast.AnnAssign(annotation=ast.Constant(str(quoted))):
            children.append(ast.parse(quoted, mode="eval"))
    for child in filter(None, children):
        yield from iter_names_read_on_import(child)


def find_resolved_lazy_names(source: str) -> set[str]:
    tree = ast.parse(source)
    imports = [node for node in tree.body if getattr(node, "is_lazy", False)]
    names = {(alias.asname or alias.name).partition(".")[0] for node in imports for alias in node.names}
    return names.intersection(iter_names_read_on_import(tree))


@pytest.mark.parametrize(
    "use", ["@dataclass\nclass A: b: B", "@dataclass\nclass A: b: 'B'", "def a(b=B): ..."]
)
def test_use_on_import_is_found(use: str) -> None:
    assert find_resolved_lazy_names(f"lazy from b import B\n{use}") == {"B"}


def test_no_module_resolves_its_lazy_imports_on_import() -> None:
    resolved = {}
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        source = path.read_text()
        if "\nlazy " in source and (names := find_resolved_lazy_names(source)):
            resolved[str(path.relative_to(ROOT))] = names
    assert resolved == {}, "a field can name the class through an alias: `type Alias = Class`"
