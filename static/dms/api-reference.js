// A plug-in for Swagger's viewer. To show one operation, the viewer converts the whole document, which blocks the
// browser for seconds. With this plug-in it gets only that operation, and the schemas to which it refers.
"use strict";

// The viewer's dark styles depend on a class, which follows the site's theme.
function applyViewerTheme() {
  const root = document.documentElement;
  root.classList.toggle("dark-mode", root.dataset.bsTheme === "dark");
}
applyViewerTheme();
document.addEventListener("dms:theme", applyViewerTheme);

function resolveOnlyParts(system) {
  const resolveSubtree = system.fn.resolveSubtree;

  function partOf(whole, path) {
    const part = { openapi: whole.openapi };

    function copy(steps) {
      let [from, to] = [whole, part];
      for (const step of steps.slice(0, -1)) [from, to] = [from?.[step], (to[step] ??= {})];
      const last = steps.at(-1);
      if (from?.[last] && !to[last]) follow((to[last] = from[last]));
    }

    function follow(value) {
      if (typeof value?.$ref === "string") copy(value.$ref.split("/").slice(1));
      if (value instanceof Object) Object.values(value).forEach(follow);
    }

    copy(path);
    return part;
  }

  return { fn: { resolveSubtree: (whole, path, options) => resolveSubtree(partOf(whole, path), path, options) } };
}
