// The ensemble editor shows line numbers and colours, checks the text while it is typed, and shows each problem at its line.
// The colours are a copy of the text behind the transparent text area, so typing, undo and screen readers stay the browser's.
const CHECK_MS = 300;
// Colouring more at each keystroke would make typing slow.
const COLOURED_MAX = 60_000;
const TOKEN = new RegExp([
  /(?<comment>(?<=^|\s)#.*)/,
  /(?<key>(?<=^[\s-]{0,80}|[{,]\s{0,8})(?:[\w.\/-]+|"[^"]*")(?=:(?:\s|$)))/,
  /(?<string>(?<!\w)(?:"(?:[^"\\]|\\.)*"|'[^']*'))/,
  /(?<number>(?<=^|[\s[{,])(?:-?\d[\d.]*[A-Za-z]{0,3}|true|false|null)(?=$|[\s\]},]))/,
].map((part) => part.source).join("|"), "g");
const area = document.getElementById("source");
const gutter = document.getElementById("gutter");
const colours = document.getElementById("colours");
const form = document.getElementById("deploy-form");
const list = document.getElementById("problems");
const verdict = document.getElementById("verdict");
let marks = new Map();
let timer = 0;
let asked = 0;

function coloured(text, index) {
  const row = document.createElement("div");
  let at = 0;
  for (const found of text.matchAll(TOKEN)) {
    const piece = document.createElement("span");
    piece.className = `code-${Object.keys(found.groups).find((name) => found.groups[name])}`;
    piece.textContent = found[0];
    row.append(text.slice(at, found.index), piece);
    at = found.index + found[0].length;
  }
  row.append(text.slice(at));
  const mark = marks.get(index + 1);
  if (mark) {
    row.className = `line-${mark.kind}`;
    row.dataset.said = mark.message;
  }
  return row;
}

function follow() {
  gutter.scrollTop = area.scrollTop;
  colours.style.translate = `${-area.scrollLeft}px ${-area.scrollTop}px`;
}

function number() {
  const short = area.value.length <= COLOURED_MAX;
  colours.replaceChildren(...(short ? area.value.split("\n").map(coloured) : []));
  area.classList.toggle("coloured", short);
  const count = area.value.split("\n").length;
  const rows = [];
  for (let line = 1; line <= count; line += 1) {
    const row = document.createElement("div");
    row.textContent = String(line);
    const kind = marks.get(line)?.kind;
    if (kind) row.className = `mark-${kind}`;
    rows.push(row);
  }
  gutter.replaceChildren(...rows);
  follow();
}

function show(word, colour) {
  verdict.textContent = word;
  verdict.className = `state state-${colour}`;
}

function goTo(line) {
  const lines = area.value.split("\n");
  const start = lines.slice(0, line - 1).reduce((sum, text) => sum + text.length + 1, 0);
  area.focus();
  area.setSelectionRange(start, start + (lines[line - 1] || "").length);
  const height = area.scrollHeight / lines.length;
  area.scrollTop = Math.max(0, (line - 5) * height);
}

function problem(kind, item) {
  const entry = document.createElement("div");
  entry.className = `problem problem-${kind}`;
  if (item.line) {
    const link = document.createElement("button");
    link.type = "button";
    link.className = "problem-line";
    link.textContent = `line ${item.line}`;
    link.addEventListener("click", () => goTo(item.line));
    entry.append(link, " ");
  }
  if (item.path) {
    const path = document.createElement("span");
    path.className = "mono";
    path.textContent = item.path;
    entry.append(path, " ");
  }
  entry.append(item.message);
  if (item.hint) {
    const hint = document.createElement("div");
    hint.className = "text-secondary";
    hint.textContent = item.hint;
    entry.append(hint);
  }
  return entry;
}

function paint(answer) {
  marks = new Map();
  for (const item of answer.warnings) if (item.line) marks.set(item.line, { kind: "warning", message: item.message });
  for (const item of answer.errors) if (item.line) marks.set(item.line, { kind: "error", message: item.message });
  number();
  const entries = [
    ...answer.errors.map((item) => problem("error", item)),
    ...answer.warnings.map((item) => problem("warning", item)),
  ];
  if (!entries.length) {
    const fine = document.createElement("p");
    fine.className = "text-secondary";
    fine.textContent = "No problems found.";
    entries.push(fine);
  }
  list.replaceChildren(...entries);
  const count = answer.errors.length;
  if (count) show(`${count} problem${count > 1 ? "s" : ""}`, "red");
  else show("valid", "green");
}

async function check() {
  if (!area.value.trim()) {
    marks = new Map();
    number();
    show("empty", "grey");
    return;
  }
  asked += 1;
  const mine = asked;
  const body = new FormData(form);
  body.delete("secret-value");
  try {
    const answer = await fetch(form.dataset.check, { method: "POST", body, credentials: "same-origin" });
    const found = answer.ok && await answer.json();
    if (mine === asked && found) paint(found);
    if (mine === asked && !answer.ok) show("not checked", "orange");
  } catch {
    if (mine === asked) show("not checked: no connection", "orange");
  }
}

// The help follows the format of the text, and stays as it is while that is unclear.
function chooseHelp() {
  const key = area.value.match(/^(services|allocations):/m)?.[1];
  if (!key) return;
  const format = key === "services" ? "compose" : "ensemble";
  for (const card of document.querySelectorAll("[data-help]")) card.hidden = card.dataset.help !== format;
}

function changed() {
  chooseHelp();
  number();
  clearTimeout(timer);
  timer = setTimeout(check, CHECK_MS);
}

// The summary listens, too.
function written() {
  area.dispatchEvent(new Event("input", { bubbles: true }));
}

let leaving = false;
area.addEventListener("keydown", (event) => {
  // Tab indents here. After Escape it leaves the editor, so that the keyboard is never trapped.
  if (event.key === "Escape") {
    leaving = true;
  } else if (event.key === "Tab" && !leaving && !event.shiftKey) {
    event.preventDefault();
    area.setRangeText("  ", area.selectionStart, area.selectionEnd, "end");
    written();
  } else if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    form.requestSubmit();
  } else if (event.key !== "Shift") {
    leaving = false;
  }
});
area.addEventListener("input", changed);
area.addEventListener("scroll", follow);
document.addEventListener("click", (event) => {
  const link = event.target.closest("[data-example]");
  if (!link) return;
  event.preventDefault();
  area.value = document.getElementById(link.dataset.example).content.textContent;
  area.scrollTop = 0;
  written();
  area.focus();
  area.setSelectionRange(0, 0);
});
document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-insert]");
  if (!button) return;
  // Go to the key if the ensemble has it already: a key may appear only once.
  const text = button.dataset.insert;
  const key = text.split(":")[0];
  const line = area.value.split("\n").findIndex((one) => one.startsWith(`${key}:`)) + 1;
  if (line) { goTo(line); return; }
  if (area.value && !area.value.endsWith("\n")) area.value += "\n";
  const start = area.value.split("\n").length;
  area.value += `${text}\n`;
  written();
  goTo(start);
});
for (const { dataset } of list.querySelectorAll("[data-line]")) {
  marks.set(Number(dataset.line), { kind: "error", message: dataset.said });
}
number();
if (area.value.trim() && !list.querySelector(".problem")) check();
