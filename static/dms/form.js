// The page "New deployment" asks the site what would become of the form, and shows the answer while people type.
// The form works without this script: the site reads the fields themselves.
const PAUSE_MS = 350;
// Another site that was asked too often is asked again after this time.
const AGAIN_MS = 10_000;
const form = document.getElementById("deploy-form");
const part = (id) => document.getElementById(id);
let timer = 0;
let changes = 0;
let asking = false;
let wantsToDeploy = false;

function markWrongField() {
  const { wrong, fault } = part("summary").dataset;
  for (const note of form.querySelectorAll("[id^=field-][id$=-fault]")) {
    const field = part(note.id.slice(0, -"-fault".length));
    const isWrong = field.id === `field-${wrong}`;
    note.textContent = isWrong ? fault : "";
    if (isWrong) field.setAttribute("aria-invalid", "true");
    else field.removeAttribute("aria-invalid");
  }
}

function show(html) {
  for (const fresh of [...new DOMParser().parseFromString(html, "text/html").body.children]) {
    const old = part(fresh.id);
    if (old && window.Idiomorph) window.Idiomorph.morph(old, fresh.outerHTML);
    else old?.replaceWith(fresh);
  }
  markWrongField();
}

// An answer about earlier values must not pass for one about these.
function showUnknown() {
  const said = "Not checked: the site does not answer";
  for (const id of ["summary-fit", "summary-brief"]) part(id)?.replaceChildren(said);
  part("summary-fit")?.setAttribute("class", "verdict verdict-grey");
}

// While the answer is being asked again, the old one is dimmed, and nothing is deployed on the strength of it.
function showAsking(isAsking) {
  form.classList.toggle("asking", isAsking);
  if (isAsking) part("summary").setAttribute("aria-busy", "true");
  else part("summary").removeAttribute("aria-busy");
  if (part("deploy")) part("deploy").disabled = isAsking;
}

function askIn(ms) {
  clearTimeout(timer);
  timer = setTimeout(ask, ms);
}

// Only one request is under way at a time, and its answer counts only if nothing has changed meanwhile.
async function ask() {
  if (asking || document.hidden) return;
  asking = true;
  showAsking(true);
  const asked = changes;
  const body = new FormData(form);
  body.delete("secret-value");
  const html = await fetch(form.dataset.summary, { method: "POST", body, redirect: "error" })
    .then((answer) => (answer.ok ? answer.text() : ""))
    .catch(() => "");
  asking = false;
  if (asked !== changes) { askIn(PAUSE_MS); return; }
  if (html) show(html);
  else showUnknown();
  showAsking(false);
  // Nobody deploys at a price that they have not seen.
  if (wantsToDeploy && html && !form.querySelector(".summary-price")) part("deploy")?.click();
  wantsToDeploy = false;
  if (!html || "pending" in part("summary").dataset) askIn(AGAIN_MS);
}

form.addEventListener("input", ({ target }) => {
  if (target.closest(".secret-new, .templates, #repository, #address, #compose-file")) return;
  // A custom size begins with the amounts of the one before.
  for (const [name, value] of Object.entries(JSON.parse(target.dataset.size || "{}"))) {
    if (part(`field-${name}`)) part(`field-${name}`).value = value;
  }
  changes += 1;
  wantsToDeploy = false;
  showAsking(true);
  askIn(PAUSE_MS);
});

function fill(field, value) {
  field.value = value;
  field.dispatchEvent(new Event("input", { bubbles: true }));
}

for (const preset of form.querySelectorAll("[data-when]")) {
  preset.addEventListener("click", () => fill(part("when"), preset.dataset.when));
}

function suggestMountPath(base) {
  const taken = Array.from(form.querySelectorAll(".mount-path input"), (input) => input.value);
  let path = base;
  for (let number = 2; taken.includes(path); number += 1) path = `${base}${number}`;
  return path;
}

// A list of volumes, datasets or earlier jobs always ends with an empty row.
for (const list of form.querySelectorAll(".mount-rows")) {
  const emptyRow = list.lastElementChild.cloneNode(true);
  list.addEventListener("input", ({ target }) => {
    if (!target.matches(".mount-source") || !target.value) return;
    const row = target.closest(".mount-row");
    const { suggestedPath } = list.dataset;
    if (suggestedPath) row.querySelector("input").value ||= suggestMountPath(suggestedPath);
    if (row === list.lastElementChild) list.append(emptyRow.cloneNode(true));
  });
  list.addEventListener("click", ({ target }) => {
    const row = target.closest(".mount-remove")?.closest(".mount-row");
    if (!row) return;
    if (row === list.lastElementChild) list.append(emptyRow.cloneNode(true));
    row.remove();
    list.lastElementChild.querySelector("select").focus();
    list.dispatchEvent(new Event("input", { bubbles: true }));
  });
}

part("compose-file")?.addEventListener("change", async ({ target }) => {
  if (target.files.length) fill(part("source"), await target.files[0].text());
});

// Enter after the name of a new secret must not deploy.
part("secret-name")?.addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  part("secret-value").focus();
});

// A double click deploys once.
form.addEventListener("submit", (event) => {
  const { submitter } = event;
  // Enter in a field means Deploy, too, and waits for the answer.
  if (form.classList.contains("asking") && !submitter?.name) {
    event.preventDefault();
    wantsToDeploy = true;
    return;
  }
  clearTimeout(timer);
  if (submitter) setTimeout(() => { submitter.disabled = true; });
});

// Machines fill up while the page is in the background, and the history may bring back other values than the page came with.
document.addEventListener("visibilitychange", () => askIn(0));
if (performance.getEntriesByType("navigation")[0]?.type === "back_forward") askIn(PAUSE_MS);
else if ("pending" in part("summary").dataset) askIn(0);
