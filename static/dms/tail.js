// This script shows the last lines of a few copies on the Overview, merged by their times, and follows them.
const clean = window.dmsPlainLog;
const LINES = 50;
const LINE_MAX = 400;
const AGAIN_MS = 3000;
const STAMP = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) /;
const box = document.getElementById("log-text");
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hour12: false, timeZone: document.body.dataset.zone || undefined });
// The followed logs, by the instance and its attempt.
const followed = new Map();
let painting = false;

function mark(text, more = "") {
  return Object.assign(document.createElement("span"), { className: `tail-mark ${more}`, textContent: `${text}  ` });
}

function linesOf(source) {
  let at = "";
  return source.text.split("\n").filter((line, place, all) => line || place < all.length - 1).map((line) => {
    at = STAMP.exec(line)?.[1] ?? at;
    return { at, name: source.name, text: line.replace(STAMP, "") };
  });
}

function paint() {
  painting = false;
  const sources = [...followed.values()];
  const atEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
  const width = Math.max(...sources.map((source) => source.name.length));
  const lines = sources.flatMap(linesOf).sort((a, b) => (a.at > b.at) - (a.at < b.at)).slice(-LINES);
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
  const socket = new WebSocket(`${scheme}://${window.location.host}/ws/logs/${encodeURIComponent(source.id)}/?tail=${LINES}&timestamps=1`);
  let ended = false;
  source.socket = socket;
  socket.addEventListener("open", () => { Object.assign(source, { text: "", live: true }); repaint(); });
  socket.addEventListener("message", (event) => {
    const message = JSON.parse(event.data);
    const lines = (source.text + clean(message.text ?? "")).split("\n").slice(-LINES - 1);
    source.text = lines.map((line) => (line.length > LINE_MAX ? `${line.slice(0, LINE_MAX - 1)}…` : line)).join("\n");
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
    followed.set(key, { id: log, name, text: "" });
    connect(key, followed.get(key));
  }
}

if (box) {
  document.addEventListener("dms:morphed", follow);
  follow();
}
