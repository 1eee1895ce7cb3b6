// Keyboard shortcuts: `/` searches, `g` and a letter open a page, `n` starts a new deployment, `?` lists the keys.
const CHORD_MS = 1200;
let chord = 0;

function typing(target) {
  return target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName);
}

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || typing(event.target)) return;
  if (document.querySelector("dialog[open]")) return;
  const going = Date.now() - chord < CHORD_MS;
  chord = 0;
  if (going) {
    const link = document.querySelector(`[data-go="${CSS.escape(event.key)}"]`);
    if (link) {
      event.preventDefault();
      window.location.assign(link.href);
      return;
    }
  }
  if (event.key === "g") {
    chord = Date.now();
  } else if (event.key === "n") {
    document.querySelector("[data-go-new]")?.click();
  } else if (event.key === "?") {
    document.getElementById("keys-dialog").showModal();
  } else if (event.key === "/") {
    event.preventDefault();
    // A narrow window has no field at the top, but a page for the search.
    const find = document.getElementById("find");
    if (find.offsetParent) find.elements.q.focus();
    else window.location.assign(find.action);
  }
});
