"""The table with which a release run ends."""

from collections import Counter
from collections.abc import Sequence

from tests.launcher.release.jobs import Module
from tests.launcher.release.results import ResultStore

ROW = "{:<14}{:>8}{:>8}{:>9}{:>9}  {}"


def format_summary(modules: Sequence[Module], store: ResultStore) -> str:
    """Return a row for each part, their total, the commits that were tested, and the modules that have failed."""
    lines = [ROW.format("part", "passed", "failed", "skipped", "minutes", "result")]
    for name in sorted({module.part.name for module in modules}):
        lines.append(_format_row(name, [module for module in modules if module.part.name == name], store))
    lines.append(_format_row("total", modules, store))
    revisions = Counter(result.revision for module in modules if (result := store.load(module)))
    lines.append("The results come from these commits:")
    lines += [
        f"{count:8} of {len(modules)} modules: {revision}" for revision, count in revisions.most_common()
    ]
    failed = {
        f"tests/{module.path}" for module in modules if (result := store.load(module)) and result.failed
    }
    if failed:
        lines.append(f"To repeat only the failures after a fix, name them: {' '.join(sorted(failed))}")
    return "\n".join(lines)


def _format_row(name: str, modules: Sequence[Module], store: ResultStore) -> str:
    results = [result for module in modules if (result := store.load(module))]
    failed = sum(result.failed for result in results)
    problems = ["FAILED"] if failed else []
    if len(results) < len(modules):
        problems.append(f"{len(modules) - len(results)} of {len(modules)} modules have not run")
    return ROW.format(
        name,
        sum(result.passed for result in results),
        failed,
        sum(result.skipped for result in results),
        f"{sum(result.seconds for result in results) / 60:.1f}",
        "; ".join(problems) or "ok",
    )
