// This script follows the log of the chosen allocation over a WebSocket. It keeps a limited amount of text, and can
// pause and search it.
const { LogScreen } = await import(document.getElementById("log-text").dataset.screen);
const LIMITS = { lines: 20_000, characters: 2_000_000, columns: 4000 };
const BACKOFF_MS = [500, 1000, 2000, 5000];
const box = document.getElementById("log-text");
const byId = (id) => document.getElementById(id);
let socket = null;
let screen = new LogScreen(LIMITS);
// The lines that stay on the page while it is paused.
let frozen = null;
let failures = 0;
let current = "";
let painting = false;
let times = false;
let found = null;
let placeholder = "";

function formatLine({ at, text, omitted }) {
  const rest = omitted ? ` ... ${omitted} more characters; the download has the whole line` : "";
  return `${times && at ? `${at} ` : ""}${text}${rest}`;
}

function state(word, colour) {
  const mark = byId("log-state");
  mark.textContent = word;
  mark.className = `state state-${colour}`;
}

const over = () => byId("log-choice").hasAttribute("data-ended");
const nothing = () => over() ? "Nothing was started, so there is no log." : "The log appears here as soon as something has started.";
const atEnd = () => box.scrollHeight - box.scrollTop - box.clientHeight < 40;

// Show lines with every match highlighted.
function mark(lines, search) {
  const parts = [];
  for (const line of lines) {
    let rest = line;
    for (let at = rest.toLowerCase().indexOf(search); at >= 0; at = rest.toLowerCase().indexOf(search)) {
      const hit = document.createElement("mark");
      hit.textContent = rest.slice(at, at + search.length);
      parts.push(rest.slice(0, at), hit);
      rest = rest.slice(at + search.length);
    }
    parts.push(`${rest}\n`);
  }
  box.replaceChildren(...(parts.some((part) => part !== "\n") ? parts : ["No line matches."]));
}

// Search the whole log on the server, not only the part that this page has loaded.
async function searchAll() {
  const search = byId("log-search").value.trim();
  if (!search || !current) return;
  const [allocation, query] = current.split("?");
  state("searching", "grey");
  try {
    const address = `${box.dataset.api}${encodeURIComponent(allocation)}/logs/?${query}&omit_redraws=1&ignore_case=1&context=2&search=${encodeURIComponent(search)}`;
    const answer = await fetch(address, { credentials: "same-origin" });
    if (!answer.ok) throw new Error((await answer.json()).detail);
    const matches = new LogScreen(LIMITS);
    matches.write(await answer.text());
    found = matches.listLines().map(formatLine);
    state("whole log searched", "green");
  } catch (error) {
    state(error.message || "the search failed", "red");
  }
  repaint();
}

function paint() {
  painting = false;
  const follow = atEnd();
  const search = byId("log-search").value.trim().toLowerCase();
  const lines = (frozen ?? screen.listLines()).map(formatLine);
  if (found !== null && search) {
    mark(found, search);
  } else if (!search) {
    found = null;
    box.textContent = lines.map((line) => `${line}\n`).join("") || (current ? placeholder : nothing());
  } else {
    found = null;
    mark(lines.filter((line) => line.toLowerCase().includes(search)), search);
  }
  if (follow) box.scrollTop = box.scrollHeight;
}

function repaint() {
  if (painting) return;
  painting = true;
  requestAnimationFrame(paint);
}

function add(raw) {
  screen.write(raw);
  if (!frozen) repaint();
}

function follow() {
  const allocation = byId("log-allocation").value;
  const stream = byId("log-stream").value;
  const choices = { stream, since: byId("log-since").value, attempt: byId("log-attempt").value, timestamps: times ? "1" : "" };
  const query = new URLSearchParams(Object.entries(choices).filter(([, value]) => value)).toString();
  // The log of an instance ends when its allocation moves, so another instance needs another socket.
  const instance = byId("log-allocation").selectedOptions[0]?.dataset.instance ?? "";
  const wanted = allocation && `${allocation}?${query}?${instance}`;
  if (!wanted && !current) {
    if (over()) state("no log", "grey");
    repaint();
    return;
  }
  if (wanted === current) return;
  current = wanted;
  failures = 0;
  socket?.close();
  socket = null;
  if (!wanted) return;
  byId("log-download").href = `${box.dataset.api}${encodeURIComponent(allocation)}/logs/?${query}&download=1`;
  connect(wanted);
}

function connect(wanted) {
  screen = new LogScreen(LIMITS);
  frozen &&= [];
  placeholder = "";
  found = null;
  repaint();
  state("connecting", "grey");
  const [allocation, query] = wanted.split("?");
  const scheme = window.location.protocol === "https:" ? "wss" : "ws";
  const mine = new WebSocket(`${scheme}://${window.location.host}/ws/logs/${encodeURIComponent(allocation)}/?${query}&timestamps=1&omit_redraws=1`);
  socket = mine;
  let ended = false;
  mine.addEventListener("open", () => state("following", "green"));
  mine.addEventListener("message", (event) => {
    if (mine !== socket) return;
    const message = JSON.parse(event.data);
    if (message.text) add(message.text);
    if (message.waiting) state("waiting", "grey");
    if (message.following) state("following", "green");
    if (message.end) {
      ended = true;
      state(message.problem || "ended", message.problem ? "red" : "grey");
      if (!message.problem && !screen.listLines().length) placeholder = "The log is empty.";
      repaint();
    }
  });
  mine.addEventListener("close", () => {
    if (mine !== socket || ended) return;
    state("connection lost, reconnecting", "orange");
    const pause = BACKOFF_MS[Math.min(failures, BACKOFF_MS.length - 1)];
    failures += 1;
    setTimeout(() => { if (mine === socket && current === wanted) connect(wanted); }, pause);
  });
}

byId("log-pause").addEventListener("click", (event) => {
  const paused = !frozen;
  frozen = paused ? screen.listLines() : null;
  event.currentTarget.setAttribute("aria-pressed", String(paused));
  event.currentTarget.querySelector("span").textContent = paused ? "Resume" : "Pause";
  repaint();
});
byId("log-search").addEventListener("input", () => { found = null; repaint(); });
byId("log-search").addEventListener("keydown", (event) => { if (event.key === "Enter") searchAll(); });
byId("log-whole").addEventListener("click", searchAll);
byId("log-times").addEventListener("click", (event) => {
  times = !times;
  event.currentTarget.setAttribute("aria-pressed", String(times));
  follow();
});
// A live update brings the list of copies anew, and would take the person's choice back.
let chosen = "";
document.addEventListener("change", (event) => {
  if (event.target.matches("#log-allocation")) chosen = event.target.value;
  if (event.target.matches("#log-allocation, #log-stream, #log-since, #log-attempt")) follow();
});
document.addEventListener("dms:morphed", () => {
  const list = byId("log-allocation");
  if ([...list.options].some((option) => option.value === chosen)) list.value = chosen;
  follow();
});
paint();
follow();
