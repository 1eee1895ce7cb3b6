// This script shows the last lines of a few copies on the Overview, merged by their times, and follows them.
const LINES = 50;
const LIMITS = { lines: LINES, characters: Infinity, columns: 400 };
const AGAIN_MS = 3000;
const box = document.getElementById("log-text");
const { LogScreen } = box ? await import(box.dataset.screen) : {};
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hour12: false, timeZone: document.body.dataset.zone || undefined });
// The followed logs, by the instance and its attempt.
const followed = new Map();
let painting = false;

function mark(text, more = "") {
  return Object.assign(document.createElement("span"), { className: `tail-mark ${more}`, textContent: `${text}  ` });
}

function linesOf(source) {
  let at = "";
  let order = "";
  return source.screen.listLines().map((line) => {
    at = line.at || at;
    // A bar may be newer than the line below it, and still stays above it.
    if (at > order) order = at;
    return { at, order, name: source.name, text: line.omitted ? `${line.text}…` : line.text };
  });
}

function paint() {
  painting = false;
  const sources = [...followed.values()];
  const atEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
  const width = Math.max(...sources.map((source) => source.name.length));
  const lines = sources.flatMap(linesOf).sort((a, b) => (a.order > b.order) - (a.order < b.order)).slice(-LINES);
  box.replaceChildren(
    ...lines.flatMap((line) => [
      line.at ? mark(clock.format(new Date(line.at)), "tail-time") : "",
      sources.length > 1 ? mark(line.name.padEnd(width)) : "",
      `${line.text}\n`,
    ]),
    ...sources.filter((source) => source.problem).map((source) => mark(`${source.name}: ${source.problem}\n`)),
  );
  if (atEnd) box.scrollTop = box.scrollHeight;
  document.getElementById("tail-live").hidden = !sources.some((source) => source.live);
}

function repaint() {
  if (!painting) requestAnimationFrame(paint);
  painting = true;
}

function connect(key, source) {
  if (followed.get(key) !== source) return;
  const scheme = window.location.protocol === "https:" ? "wss" : "ws";
  const socket = new WebSocket(`${scheme}://${window.location.host}/ws/logs/${encodeURIComponent(source.id)}/?tail=${LINES}&timestamps=1&omit_redraws=1`);
  let ended = false;
  source.socket = socket;
  socket.addEventListener("open", () => { Object.assign(source, { screen: new LogScreen(LIMITS), live: true }); repaint(); });
  socket.addEventListener("message", (event) => {
    const message = JSON.parse(event.data);
    source.screen.write(message.text ?? "");
    source.problem = message.problem;
    ended ||= message.end;
    repaint();
  });
  socket.addEventListener("close", () => {
    source.live = false;
    repaint();
    if (!ended) setTimeout(connect, AGAIN_MS, key, source);
  });
}

function follow() {
  const wanted = new Map([...document.querySelectorAll("#tail-sources [data-log]")].map((one) => [one.dataset.instance, one.dataset]));
  for (const [key, source] of followed) {
    if (wanted.has(key)) continue;
    followed.delete(key);
    source.socket.close();
  }
  for (const [key, { log, name }] of wanted) {
    if (followed.has(key)) continue;
    followed.set(key, { id: log, name, screen: new LogScreen(LIMITS) });
    connect(key, followed.get(key));
  }
}

if (box) {
  document.addEventListener("dms:morphed", follow);
  follow();
}
