// This script keeps the page up to date. It subscribes to the groups that the page's elements name. When a group
// changes, it fetches the page again and morphs those elements, so that focus, selection and scroll position stay. It
// shows a lost connection, and fetches everything again after it has reconnected.
const BACKOFF_MS = [500, 1000, 2000, 4000, 8000, 15000];
const SAID_AFTER_MS = 1500;
const AGAIN_MS = 1000;
const LEAVING_MS = 10000;
const EVERY_MS = 15000;
let socket = null;
let failures = 0;
let lostTimer = 0;
let everOpen = false;
let subscribed = "";

const targets = () => [...document.querySelectorAll("[data-live-group]")];
const groupsOf = (element) => element.dataset.liveGroup.split(/\s+/).filter(Boolean);
const allGroups = () => [...new Set(targets().flatMap(groupsOf))].sort();

function showLost(lost) {
  document.getElementById("lost").hidden = !lost;
}

function subscribe() {
  const groups = allGroups();
  if (socket?.readyState === WebSocket.OPEN && groups.join() !== subscribed) {
    subscribed = groups.join();
    socket.send(JSON.stringify({ subscribe: groups }));
  }
}

const running = new Map();
// While a form loads the next page, this page asks for nothing: a reload would replace the next page and its message.
// Some forms only save a file, so the page goes on after a time.
let leaving = false;
document.addEventListener("submit", (event) => {
  if (event.defaultPrevented) return;
  leaving = true;
  setTimeout(() => { leaving = false; changed(allGroups()); }, LEAVING_MS);
});
window.addEventListener("pageshow", () => { leaving = false; });

document.addEventListener("input", (event) => { if (event.target.form) event.target.form.dataset.touched = "1"; });

// The subject of the page is no longer found: go to its list, which then says why.
function leave(url) {
  const about = document.querySelector("[data-live-gone]");
  if (leaving || !about || addressOf(about) !== url) return;
  leaving = true;
  window.location.assign(about.dataset.liveGone);
}

// Each address has at most one fetch at a time; changes that arrive meanwhile cause one more.
async function refresh(url) {
  if (leaving) return;
  if (running.has(url)) {
    running.set(url, true);
    return;
  }
  running.set(url, false);
  try {
    // The site sends no notice about what a person has seen.
    const headers = { "X-Live": document.hidden ? "hidden" : "1" };
    const answer = await fetch(url, { headers, credentials: "same-origin" }).catch((fault) => {
      // A new network interface, such as a container's, makes browsers abort fetches while the socket stays open.
      if (socket?.readyState === WebSocket.OPEN) setTimeout(refresh, AGAIN_MS, url);
      throw fault;
    });
    if (answer.redirected || answer.status === 403) {
      if (!leaving) window.location.reload();
    }
    else if (answer.status === 404) leave(url);
    else if (answer.ok) morph(url, new DOMParser().parseFromString(await answer.text(), "text/html"));
  } catch {
    // The connection is down; the socket's reconnect fetches again.
  }
  const again = running.get(url);
  running.delete(url);
  if (again) refresh(url);
}

// A page whose address may come to mean something else names a lasting one (data-live-page).
function addressOf(element) {
  const named = element.dataset.liveUrl || document.querySelector("[data-live-page]")?.dataset.livePage;
  const url = new URL(named || window.location.href, window.location.href);
  return url.pathname + url.search;
}

// Each address has one timer. Otherwise every change would start another endless chain of fetches.
const soonTimers = new Map();
function refreshSoon(url) {
  clearTimeout(soonTimers.get(url));
  soonTimers.set(url, setTimeout(refresh, AGAIN_MS, url));
}

function morph(url, fresh) {
  for (const element of targets()) {
    if (addressOf(element) !== url) continue;
    const next = fresh.getElementById(element.id);
    if (!next) continue;
    // The site has more to read than one request has time for.
    if ("liveAgain" in next.dataset) refreshSoon(url);
    if (next.dataset.say && next.dataset.say !== element.dataset.say) {
      document.getElementById("said").textContent = next.dataset.say;
    }
    window.Idiomorph.morph(element, next, {
      morphStyle: "outerHTML",
      ignoreActiveValue: true,
      // Keep open what the person has opened, and keep what they have typed.
      callbacks: { beforeNodeMorphed: (node) => !node.dataset?.touched, beforeAttributeUpdated: (name, node) => !(name === "open" && /^(DETAILS|DIALOG)$/.test(node.tagName)) },
    });
  }
  document.dispatchEvent(new CustomEvent("dms:morphed"));
  subscribe();
}

function changed(groups) {
  const wanted = new Set(groups);
  const urls = new Set(targets().filter((e) => groupsOf(e).some((g) => wanted.has(g))).map(addressOf));
  urls.forEach(refresh);
  document.dispatchEvent(new CustomEvent("dms:changed", { detail: groups }));
}

// A part inside a closed menu is fetched, and kept up to date, from the moment when the menu is first opened.
document.addEventListener("toggle", ({ target }) => {
  for (const part of target.open ? target.querySelectorAll("[data-live-when-open]") : []) {
    part.dataset.liveGroup = part.dataset.liveWhenOpen;
    refresh(addressOf(part));
  }
}, true);

function connect() {
  const scheme = window.location.protocol === "https:" ? "wss" : "ws";
  socket = new WebSocket(`${scheme}://${window.location.host}/ws/live/`);
  socket.addEventListener("open", () => {
    failures = 0;
    clearTimeout(lostTimer);
    lostTimer = 0;
    showLost(false);
    subscribed = "";
    subscribe();
    document.documentElement.dataset.live = "on";
    if (everOpen) changed(allGroups());
    everOpen = true;
  });
  socket.addEventListener("message", (event) => {
    const message = JSON.parse(event.data);
    if (message.changed) changed(message.changed);
    // Changes between rendering the page and subscribing were missed: fetch once.
    if (message.subscribed && !subscribe.looked) {
      subscribe.looked = true;
      changed(message.subscribed);
    }
  });
  socket.addEventListener("close", () => {
    document.documentElement.dataset.live = "off";
    lostTimer ||= setTimeout(() => showLost(true), SAID_AFTER_MS);
    const pause = BACKOFF_MS[Math.min(failures, BACKOFF_MS.length - 1)];
    failures += 1;
    setTimeout(connect, pause * (0.75 + Math.random() / 2));
  });
}

if (targets().length) connect();
// Other sites announce no changes, so what shows their answers is fetched again and again (data-live-every).
setInterval(() => {
  if (!document.hidden) document.querySelectorAll("[data-live-every]").forEach((part) => refresh(addressOf(part)));
}, EVERY_MS);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && socket?.readyState === WebSocket.OPEN) changed(allGroups());
});
