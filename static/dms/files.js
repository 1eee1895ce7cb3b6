// Uploads files and folders into the folder that the page shows: one tar archive over the WebSocket of a ticket.
const box = document.getElementById("files");
const line = document.getElementById("files-state");
const ticket = JSON.parse(document.getElementById("files-ticket").textContent);
const CHUNK = 524288;
const BLOCK = 512;
const NAMES_SHOWN = 10;
const encoder = new TextEncoder();
let busy = false;

// `part` says how much has arrived, up to 1; without it, the text is about a failure.
function show(text, part) {
  line.hidden = false;
  line.classList.toggle("text-bad", part === undefined);
  const label = line.querySelector("span");
  if (label.textContent !== text) label.textContent = text; // a screen reader announces every change
  line.querySelector("progress").hidden = part === undefined;
  line.querySelector("progress").value = part ?? 0;
}

// Return the header of one entry. `type` is 0 for a file, 5 for a folder, L for a name that is too long for a header.
function header(name, size, type, seconds, mode = 0o644) {
  const block = new Uint8Array(BLOCK);
  const put = (text, at) => block.set(encoder.encode(text), at);
  const octal = (number, width) => number.toString(8).padStart(width - 1, "0");
  block.set(name.subarray(0, 100), 0);
  put(octal(mode, 8), 100);
  put(octal(0, 8), 108);
  put(octal(0, 8), 116);
  if (size < 0o77777777777) {
    put(octal(size, 12), 124);
  } else {
    block[124] = 0x80; // a larger number is binary
    for (let at = 135, rest = size; rest > 0; at -= 1, rest = Math.floor(rest / 256)) block[at] = rest % 256;
  }
  put(octal(seconds, 12), 136);
  put("        ", 148);
  put(type, 156);
  put("ustar  \0", 257);
  put(`${octal(block.reduce((sum, byte) => sum + byte, 0), 7)}\0 `, 148);
  return block;
}

function* heads(path, size, type, seconds, mode) {
  const name = encoder.encode(type === "5" ? `${path}/` : path);
  if (name.length > 100) {
    yield header(encoder.encode("././@LongLink"), name.length + 1, "L", 0);
    const padded = new Uint8Array(Math.ceil((name.length + 1) / BLOCK) * BLOCK);
    padded.set(name);
    yield padded;
  }
  yield header(name, size, type, seconds, mode);
}

// Yield the archive of the entries {path, file, mode}; those without a file are folders.
async function* archive(entries) {
  const now = Math.floor(Date.now() / 1000);
  for (const { path, file, mode } of entries) {
    yield* heads(path, file ? file.size : 0, file ? "0" : "5", file ? Math.floor(file.lastModified / 1000) : now, mode);
    for (let at = 0; file && at < file.size; at += CHUNK) {
      yield new Uint8Array(await file.slice(at, at + CHUNK).arrayBuffer());
    }
    if (file && file.size % BLOCK) yield new Uint8Array(BLOCK - (file.size % BLOCK));
  }
  yield new Uint8Array(2 * BLOCK);
}

// A dropped folder arrives as an entry whose content the browser lists in portions.
async function below(entry, before, found) {
  const path = before + entry.name;
  if (entry.isFile) {
    found.push({ path, file: await new Promise((done, failed) => { entry.file(done, failed); }) });
    return;
  }
  found.push({ path });
  const reader = entry.createReader();
  for (;;) {
    const some = await new Promise((done, failed) => { reader.readEntries(done, failed); });
    if (!some.length) return;
    for (const one of some) await below(one, `${path}/`, found);
  }
}

async function door() {
  const words = ticket.EnsembleID ? { Command: [box.dataset.path] } : { Path: box.dataset.path };
  const answer = await fetch(box.dataset.to, {
    method: "POST",
    credentials: "same-origin",
    headers: { "Content-Type": "application/json", "X-CSRFToken": box.dataset.csrf },
    body: JSON.stringify({ ...ticket, ...words, Files: "unpack" }),
  });
  const told = await answer.json();
  if (!answer.ok) throw new Error([told.detail, told.hint].filter(Boolean).join(". "));
  return `${window.location.protocol === "https:" ? "wss" : "ws"}://${window.location.host}${told.Path}`;
}

async function send(entries) {
  const total = entries.reduce((sum, { file }) => sum + (file ? file.size : 0), 0) || 1;
  const subject = entries.length === 1 ? entries[0].path : `${entries.length} files and folders`;
  const socket = new WebSocket(await door());
  socket.binaryType = "arraybuffer";
  let room = 0;
  let sent = 0;
  let said = "";
  let over = false; // the site may refuse before everything is sent
  let wake = () => {};
  const ended = new Promise((done, failed) => {
    socket.addEventListener("close", () => {
      failed(new Error("The connection was lost."));
      over = true;
      wake();
    });
    socket.addEventListener("message", ({ data }) => {
      if (typeof data !== "string") {
        said += new TextDecoder().decode(data);
        return;
      }
      const message = JSON.parse(data);
      if (message.started) room = message.started.window;
      else if (message.taken) room += message.taken;
      else if (message.error) failed(new Error(message.error.detail));
      else if (message.exit !== undefined) done();
      over = message.error !== undefined || message.exit !== undefined;
      wake();
    });
  });
  const sending = (async () => {
    for await (const chunk of archive(entries)) {
      while (room < chunk.length && !over) await new Promise((done) => { wake = done; });
      if (over) return;
      socket.send(chunk);
      room -= chunk.length;
      sent += chunk.length;
      const part = Math.min(1, sent / total);
      show(`Uploading ${subject}: ${Math.floor(100 * part)} %. Keep this page open.`, part);
    }
    socket.send(JSON.stringify({ eof: true }));
    await ended;
  })();
  sending.catch(() => {}); // the race reports the first fault
  await Promise.race([ended, sending]);
  const told = JSON.parse(said.split("\n")[0] || "{}");
  if (told.error) throw new Error(told.error.detail);
}

// Returns the entries to send; none if the person cancels. Whoever picks a single file means it, even a credential.
async function selectInFolders(gathered) {
  const { assignModes, createSelector } = await import(document.getElementById("private-dialog").dataset.script);
  const byTop = new Map();
  for (const entry of gathered) {
    const [top, ...steps] = entry.path.split("/");
    if (!byTop.has(top)) byTop.set(top, []);
    byTop.get(top).push({ ...entry, steps });
  }
  const selections = [];
  for (const inside of byTop.values()) {
    const hasContent = inside.some(({ steps }) => steps.length);
    const selection = hasContent ? await createSelector(inside, { isUpload: false })() : { sent: inside };
    if (!selection) return { entries: [] };
    await assignModes(selection.sent);
    selections.push(selection);
  }
  return {
    entries: selections.flatMap(({ sent }) => sent),
    notes: selections.filter(({ note }) => note).map(({ note }) => `; ${note}`),
  };
}

// Returns the types of what a folder below the shown one has, by name.
async function listFolder(folder) {
  const types = new Map();
  for (let offset = 0, total = 1; offset < total; ) {
    const query = new URLSearchParams({ path: `${box.dataset.path}/${folder}`, offset, limit: 10000 });
    const answer = await fetch(`${new URL("..", new URL(box.dataset.content, window.location))}?${query}`);
    const facts = await answer.json();
    if (!answer.ok) throw new Error(facts.detail);
    for (const { name, type } of facts.entries) types.set(name, type);
    offset += facts.entries.length;
    total = facts.total;
  }
  return types;
}

// Returns the entries that would replace something. Only folders that both sides have are listed.
async function findExisting(entries) {
  const listings = new Map();
  async function findType(path) {
    const folder = path.slice(0, path.lastIndexOf("/") + 1);
    if (!listings.has(folder)) {
      const exists = !folder || (await findType(folder.slice(0, -1))) === "folder";
      listings.set(folder, exists ? await listFolder(folder) : new Map());
    }
    return listings.get(folder).get(path.slice(folder.length));
  }
  const existing = new Set();
  for (const entry of entries) {
    if (entry.file && (await findType(entry.path))) existing.add(entry);
  }
  return existing;
}

// Returns the entries to send, after the person has decided about those that exist.
async function askBeforeReplacing(entries) {
  const existing = await findExisting(entries);
  if (!existing.size) return entries;
  const names = Array.from(existing, ({ path }) => path).slice(0, NAMES_SHOWN);
  if (existing.size > NAMES_SHOWN) names.push(`and ${existing.size - NAMES_SHOWN} more`);
  const dialog = document.getElementById("replace-dialog");
  dialog.querySelector("ul").replaceChildren(...names.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
  dialog.returnValue = "";
  dialog.showModal();
  await new Promise((done) => { dialog.addEventListener("close", done, { once: true }); });
  if (dialog.returnValue === "replace") return entries;
  return dialog.returnValue === "skip" ? entries.filter((entry) => !existing.has(entry)) : [];
}

async function upload(gather) {
  if (busy) return;
  busy = true;
  try {
    const { entries: selected, notes } = await selectInFolders(await gather());
    const entries = await askBeforeReplacing(selected);
    if (!entries.length) return;
    show("Uploading", 0);
    await send(entries);
    sessionStorage.setItem("dms-said", `${entries.length === 1 ? `${entries[0].path} is` : `${entries.length} files and folders are`} uploaded${notes.join("")}.`);
    busy = false;
    window.location.reload();
  } catch (error) {
    show(`The upload failed: ${error.message}`);
  } finally {
    busy = false;
  }
}

for (const id of ["files-input", "files-folder"]) {
  document.getElementById(id).addEventListener("change", ({ target }) => {
    const entries = Array.from(target.files, (file) => ({ path: file.webkitRelativePath || file.name, file }));
    target.value = ""; // otherwise choosing the same file after a failure would do nothing
    upload(async () => entries);
  });
}
document.addEventListener("dragover", (event) => {
  event.preventDefault();
  box.classList.add("files-over");
});
document.addEventListener("dragleave", (event) => {
  if (!event.relatedTarget) box.classList.remove("files-over");
});
document.addEventListener("drop", (event) => {
  event.preventDefault();
  box.classList.remove("files-over");
  // The lists are empty after the event, so take what they have now. Not every program that files come from has entries.
  const dropped = Array.from(event.dataTransfer.items, (item) => item.webkitGetAsEntry()).filter(Boolean);
  const files = Array.from(event.dataTransfer.files, (file) => ({ path: file.name, file }));
  upload(async () => {
    const found = dropped.length ? [] : files;
    for (const entry of dropped) await below(entry, "", found);
    return found;
  });
});
window.addEventListener("beforeunload", (event) => { if (busy) event.preventDefault(); });
