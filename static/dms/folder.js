// A folder that is dropped on the page "New deployment" travels with the ensemble: the site stores its files in parts
// (docs/development/protocols.md describes them), and the ensemble names them by the digest of the whole.
const PART_BYTES = 512 * 1024;
const REQUEST_BYTES = 16 * 1024 * 1024;
const REQUEST_PARTS = 2000;
const SCRIPTS_SHOWN = 200;
const USUAL_SCRIPTS = ["train.py", "main.py"];
const CALL = "/api/v1/dms/node/deployment/files/";
const zone = document.getElementById("folder-zone");
const input = document.getElementById("folder-input");
const state = document.getElementById("folder-state");
// The page has either the editor, or fields, of which this one holds the digest.
const area = document.getElementById("source");
const field = document.getElementById("field-folder");
const form = zone.closest("form");
// A button that can do nothing without a folder.
const folderSubmit = document.getElementById("folder-submit");
const [command, image, grid, scripts] = ["field-command", "field-image", "array-grid", "script"].map((id) => document.getElementById(id));
const encoder = new TextEncoder();
// The chosen folder. Its command decides with it what travels, so a new command selects the files again.
let chosen = null;
let uploads = Promise.resolve();
let unfinished = 0;
let postponedSubmit = null;

async function call(what, body, type) {
  const headers = { "Content-Type": type, "X-CSRFToken": document.querySelector("[name=csrfmiddlewaretoken]").value };
  const answer = await fetch(CALL + what, { method: "POST", headers, body, credentials: "same-origin" });
  const document_ = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Error(document_.detail || `the site answered ${answer.status}`);
  return document_;
}

// Stores parts in few requests, and gives each its digest.
class Sender {
  constructor(total) { this.total = total; this.done = 0; this.waiting = []; this.size = 0; }

  async add(blob, take) {
    this.waiting.push([blob, take]);
    this.size += blob.size;
    if (this.size >= REQUEST_BYTES || this.waiting.length >= REQUEST_PARTS) await this.send();
  }

  async send() {
    const sent = this.waiting;
    if (!sent.length) return;
    const framed = sent.flatMap(([blob]) => {
      const length = new DataView(new ArrayBuffer(4));
      length.setUint32(0, blob.size);
      return [length.buffer, blob];
    });
    const { Parts } = await call("add", new Blob(framed), "application/octet-stream");
    sent.forEach(([, take], index) => take(Parts[index]));
    this.done += this.size;
    this.waiting = [];
    this.size = 0;
    if (this.total) say(`uploading: ${Math.min(100, Math.round((100 * this.done) / this.total))} %`);
  }
}

function say(text, wrong = false) {
  state.textContent = text;
  state.className = wrong ? "field-error" : "form-hint";
}

// The order of the paths, step by step and byte by byte.
function order(one, other) {
  for (let step = 0; step < Math.min(one.steps.length, other.steps.length); step += 1) {
    const [a, b] = [one.steps[step], other.steps[step]].map((name) => encoder.encode(name));
    const at = a.findIndex((byte, index) => byte !== b[index]);
    if (at >= 0) return at < b.length ? a[at] - b[at] : 1;
    if (a.length !== b.length) return -1;
  }
  return one.steps.length - other.steps.length;
}

function timeOf(file) {
  return file.lastModified > 0 ? { modified: (file.lastModified / 1000).toFixed(3) } : {};
}

async function upload(found) {
  const sumSizes = (entries) => entries.reduce((sum, one) => sum + (one.file ? one.file.size : 0), 0);
  const unsent = found.filter((one) => !one.isStored);
  const sender = new Sender(sumSizes(unsent));
  found.sort(order);
  for (const one of unsent) {
    one.parts = [];
    for (let at = 0; one.file && at < one.file.size; at += PART_BYTES) {
      const index = at / PART_BYTES;
      await sender.add(one.file.slice(at, at + PART_BYTES), (digest) => { one.parts[index] = digest; });
    }
  }
  await sender.send();
  for (const one of unsent) one.isStored = true;
  const lines = found.map((one) => {
    const type = one.file ? "file" : "folder";
    const entry = { path: one.steps.join("/") || ".", type, mode: one.mode };
    return `${JSON.stringify(one.file ? { ...entry, ...timeOf(one.file), size: one.file.size, parts: one.parts } : entry)}\n`;
  });
  const listed = new Blob(lines);
  const names = [];
  for (let at = 0; at < listed.size; at += PART_BYTES) {
    await sender.add(listed.slice(at, at + PART_BYTES), (digest) => { names[at / PART_BYTES] = digest; });
  }
  await sender.send();
  const bundle = { type: "folder", entries: found.length, bytes: sumSizes(found), list: names };
  let digest = "";
  await sender.add(new Blob([JSON.stringify({ V1: bundle })]), (name) => { digest = name; });
  await sender.send();
  await call("complete", JSON.stringify({ Bundle: digest }), "application/json");
  return digest;
}

// Without an ensemble, a small one shows what is in the folder.
function started(name) {
  return `version: "V1"
allocations:
  main:
    type: task
    executor: docker
    resources: {cpu: {cores: 0.5}, ram: {size: 256MiB}, disk: {size: 1GiB}}
    execution:
      type: docker
      image: dms.local/base:1
      cmd: [ls, -l]
nodes:
  here: {allocations: [main]}
metadata: {name: ${JSON.stringify(name)}}
`;
}

// Puts the folder into the first execution of the text. Returns the line where it is, 0 if there is no place for it.
function place(digest, name) {
  const lines = (area.value.trim() ? area.value : started(name)).split("\n");
  const at = lines.findIndex((line) => /^\s+execution:\s*(#.*)?$/.test(line));
  if (at < 0) return 0;
  const above = lines[at].search(/\S/);
  const inside = lines.slice(at + 1).find((line) => line.trim() && !line.trim().startsWith("#")) || "";
  const pad = " ".repeat(Math.max(inside.search(/\S/), above + 2));
  let end = lines.findIndex((line, index) => index > at && line.trim() && line.search(/\S/) <= above);
  if (end < 0) end = lines.length;
  const item = `- {path: /work, bundle: ${digest}, read_only: false}`;
  const block = lines.slice(at + 1, end);
  const old = block.findIndex((line) => /^\s*- \{path: \/work, bundle: /.test(line));
  const files = block.findIndex((line) => line.startsWith(`${pad}files:`));
  if (old >= 0) {
    lines[at + 1 + old] = lines[at + 1 + old].replace(/bundle: \S+,/, `bundle: ${digest},`);
  } else if (files >= 0) {
    lines.splice(at + 2 + files, 0, `${pad}  ${item}`);
  } else {
    lines.splice(at + 1, 0, `${pad}files:`, `${pad}  ${item}`);
  }
  if (!block.some((line) => line.startsWith(`${pad}working_directory:`))) {
    lines.splice(at + 1, 0, `${pad}working_directory: /work`);
  }
  area.value = lines.join("\n");
  area.dispatchEvent(new Event("input", { bubbles: true }));
  return lines.findIndex((line) => line.includes(digest)) + 1;
}

function fill(control, value) {
  control.value = value;
  control.dispatchEvent(new Event("input", { bubbles: true }));
}

// Gives the folder to the fields or to the text, and says so.
function take(digest, name, done) {
  if (field) {
    if (field.value !== digest) fill(field, digest);
    document.getElementById("folder-remove")?.removeAttribute("hidden");
    say(done);
    return;
  }
  const line = place(digest, name);
  say(line ? `${done} (line ${line})` : `no execution of a container in the text; its digest is ${digest}`, !line);
}

const countFiles = (entries) => entries.filter((entry) => entry.file).length;

function describeCommand() {
  return {
    command: command?.value ?? "",
    grid: grid?.value.split("\n") ?? [],
    workdir: zone.dataset.workdir ?? "",
    is_project: "runsProject" in zone.dataset && !image?.value.trim(),
  };
}

// Puts a script in the place of the command's script, and keeps the arguments.
function chooseScript(path) {
  const word = /^[\w./-]+$/.test(path) ? path : `'${path.replaceAll("'", "'\\''")}'`;
  const start = path.endsWith(".py") ? `${image.value.trim() ? "python " : ""}${word}` : `./${word}`;
  const earlier = /^\s*(python3? +)?(\S*'.*?\.(py|sh|ipynb)'|\S+\.(py|sh|ipynb))(?= |$)/.exec(command.value);
  fill(command, start + (earlier ? command.value.slice(earlier[0].length) : ""));
}

// Lists the scripts, those at the top first, and chooses the obvious one.
function offerScripts(entries) {
  const paths = entries
    .filter(({ file }) => /(?<!^__init__|^setup)\.(py|sh)$|(?<!\.out|-checkpoint)\.ipynb$/.test(file?.name ?? ""))
    .sort((one, other) => one.steps.length - other.steps.length || order(one, other))
    .slice(0, SCRIPTS_SHOWN)
    .map(({ steps }) => steps.join("/"));
  scripts.replaceChildren(new Option("Choose one", ""), ...paths.map((path) => new Option(path)));
  document.getElementById("script-row").hidden = !paths.length;
  const programs = paths.length === 1 ? paths : paths.filter((path) => !path.endsWith(".ipynb"));
  const obvious = programs.length === 1 ? programs[0] : USUAL_SCRIPTS.find((path) => paths.includes(path));
  if (!obvious || command.value.trim()) return;
  scripts.value = obvious;
  chooseScript(obvious);
  enqueueUpload();
}

// Returns whether the form has the folder now.
async function uploadFolder(folder) {
  const { assignModes, createSelector } = await import(document.getElementById("private-dialog").dataset.script);
  const { name, entries, select: earlierSelect } = folder;
  folder.select ??= createSelector(entries, { isUpload: true, name });
  const selection = await folder.select(describeCommand());
  if (!selection) { say("not uploaded"); return false; }
  const files = countFiles(selection.sent);
  const note = selection.note && `; ${selection.note}. A line !PATH in .dmsignore sends one`;
  if (!files) { say(`there are no files to send${note}`, true); return false; }
  if (scripts && !earlierSelect) offerScripts(selection.sent);
  await assignModes(selection.sent);
  take(await upload(selection.sent), name, `${name} is at /work in the container, with ${files} file${files > 1 ? "s" : ""}${note}`);
  return true;
}

function finishUploads() {
  zone.removeAttribute("aria-busy");
  if (folderSubmit) folderSubmit.disabled = !field.value;
  const submit = postponedSubmit;
  postponedSubmit = null;
  if (submit) form.requestSubmit(submit.submitter);
}

// One upload runs at a time, so the last one has the last command.
function enqueueUpload() {
  zone.setAttribute("aria-busy", "true");
  if (folderSubmit) folderSubmit.disabled = false;
  unfinished += 1;
  uploads = uploads.then(async () => {
    const folder = chosen;
    const isUploaded = folder && await uploadFolder(folder).catch((fault) => say(`not uploaded: ${fault.message}`, true));
    if (!isUploaded) {
      postponedSubmit = null;
      if (chosen === folder) chosen = null;
      // An earlier selection may have files that the present command leaves at home.
      if (field?.value) fill(field, "");
    }
    unfinished -= 1;
    if (!unfinished) finishUploads();
  });
}

function travel(name, entries) {
  say("reading the folder");
  chosen = { name, entries };
  enqueueUpload();
}

async function walk(entry, steps, found) {
  if (entry.isFile) {
    found.push({ steps, file: await new Promise((done, fail) => entry.file(done, fail)) });
    return;
  }
  found.push({ steps });
  const reader = entry.createReader();
  for (;;) {
    const some = await new Promise((done, fail) => reader.readEntries(done, fail));
    if (!some.length) return;
    for (const one of some) await walk(one, [...steps, one.name], found);
  }
}

function readChosenFolder() {
  const files = [...input.files];
  if (!files.length) return;
  const found = new Map([["", { steps: [] }]]);
  for (const file of files) {
    const steps = file.webkitRelativePath.split("/").slice(1);
    for (let depth = 1; depth < steps.length; depth += 1) {
      found.set(steps.slice(0, depth).join("/"), { steps: steps.slice(0, depth) });
    }
    found.set(steps.join("/"), { steps, file });
  }
  const name = files[0].webkitRelativePath.split("/")[0];
  input.value = "";
  travel(name, [...found.values()]);
}
input.addEventListener("change", readChosenFolder);
// The page can be used before this script has arrived.
readChosenFolder();
for (const kind of ["dragover", "dragleave", "drop"]) {
  zone.addEventListener(kind, (event) => {
    event.preventDefault();
    zone.classList.toggle("drop-over", kind === "dragover");
  });
}
zone.addEventListener("drop", async (event) => {
  const entry = event.dataTransfer.items[0]?.webkitGetAsEntry();
  if (!entry?.isDirectory) { say("drop one folder", true); return; }
  const found = [];
  zone.setAttribute("aria-busy", "true");
  say("reading the folder");
  try {
    await walk(entry, [], found);
  } catch (fault) {
    say(`not uploaded: ${fault.message}`, true);
    postponedSubmit = null;
    if (!unfinished) finishUploads();
    return;
  }
  travel(entry.name, found);
});

for (const control of [command, image, grid]) control?.addEventListener("change", () => { if (chosen) enqueueUpload(); });
scripts?.addEventListener("change", () => {
  if (!scripts.value) return;
  chooseScript(scripts.value);
  enqueueUpload();
});

// A form that is sent during the upload would deploy without the folder.
form.addEventListener("submit", (event) => {
  if (!zone.hasAttribute("aria-busy")) return;
  event.preventDefault();
  event.stopImmediatePropagation();
  postponedSubmit = event;
  say("it goes on when the files have arrived");
  zone.scrollIntoView({ block: "center" });
}, { capture: true });

// The site fetches the files of a Git repository.
const repository = document.getElementById("repository");
async function fetched() {
  const address = repository.value.trim();
  if (!address) { repository.focus(); return; }
  zone.setAttribute("aria-busy", "true");
  say("fetching");
  chosen = null;
  document.getElementById("script-row")?.setAttribute("hidden", "");
  try {
    const found = await call("git", JSON.stringify({ Address: address, Include: [] }), "application/json");
    const name = address.split("#")[0].split("/").pop().replace(/\.git$/, "") || "files";
    const note = found.LeftOut.length ? `; left out: ${found.LeftOut.slice(0, 3).join(", ")}` : "";
    take(found.Bundle, name, `commit ${found.Commit.slice(0, 12)} is at /work in the container${note}`);
  } catch (fault) {
    say(`not fetched: ${fault.message}`, true);
    postponedSubmit = null;
  }
  finishUploads();
}
document.getElementById("repository-fetch")?.addEventListener("click", fetched);
repository?.addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  fetched();
});
