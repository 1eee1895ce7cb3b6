// The field at the top shows the hits of the search page while one types. Arrow keys move through them.
const PAUSE_MS = 120;
const form = document.getElementById("find");
const field = form.elements.q;
const box = document.getElementById("find-hits");
let timer = 0;
let asking = null;

function close() {
  clearTimeout(timer);
  asking?.abort();
  box.hidden = true;
}

async function suggest() {
  asking?.abort();
  asking = new AbortController();
  try {
    const address = `${form.action}?${new URLSearchParams({ q: field.value })}`;
    const answer = await fetch(address, { headers: { "X-Live": "1" }, signal: asking.signal });
    const hits = new DOMParser().parseFromString(await answer.text(), "text/html").getElementById("hits");
    box.replaceChildren(...(hits?.children ?? []));
    box.hidden = !hits;
    if (hits) document.getElementById("said").textContent = `${box.querySelectorAll("a").length} found`;
  } catch {
    // A newer question replaced this one, or the connection is down. Enter still opens the search page.
  }
}

field.addEventListener("input", () => {
  clearTimeout(timer);
  if (field.value.trim()) timer = setTimeout(suggest, PAUSE_MS);
  else close();
});

form.addEventListener("keydown", (event) => {
  if (event.key === "Escape") {
    field.focus();
    close();
  }
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step || box.hidden) return;
  event.preventDefault();
  const stops = [field, ...box.querySelectorAll("a")];
  stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus();
});

for (const kind of ["click", "focusin"]) {
  document.addEventListener(kind, (event) => { if (!form.contains(event.target)) close(); });
}
