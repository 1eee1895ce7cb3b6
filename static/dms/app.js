// This script runs on every page: relative times that stay fresh, copy buttons, menus, dialogs, the theme.
const zone = document.body.dataset.zone || undefined;
const STEPS = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];

function exact(date) {
  return new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long", timeZone: zone }).format(date);
}

function ago(seconds) {
  const whole = Math.floor(Math.abs(seconds));
  if (seconds <= -1) return `in ${timeLeft(whole)}`;
  for (const [step, unit] of STEPS) {
    if (whole >= step) return `${Math.floor(whole / step)} ${unit} ago`;
  }
  return "just now";
}

// Rounds to the last unit shown, as the server does.
function timeLeft(seconds) {
  const [, step] = [[2 * 86400, 86400], [86400, 3600], [60, 60], [0, 1]].find(([from]) => seconds >= from);
  return span(Math.round(seconds / step) * step);
}

function span(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  for (let i = 0; i < STEPS.length; i += 1) {
    const [step, unit] = STEPS[i];
    if (whole < step) continue;
    const count = Math.floor(whole / step);
    const next = STEPS[i + 1];
    const rest = next && !(unit === "d" && count >= 2) ? Math.floor((whole % step) / next[0]) : 0;
    return rest ? `${count} ${unit} ${rest} ${next[1]}` : `${count} ${unit}`;
  }
  return "0 s";
}

// A line needs two values. Samples may lack a figure, such as the power of some GPUs.
window.dmsHasLine = (values) => values.filter((value) => value != null).length > 1;

const DATE_AND_TIME = { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit" };

function refreshTimes() {
  const now = Date.now();
  for (const element of document.querySelectorAll("time[datetime]")) {
    const date = new Date(element.dateTime);
    if (Number.isNaN(date.getTime())) continue;
    const seconds = (now - date.getTime()) / 1000;
    let text = ago(seconds);
    if (element.dataset.span !== undefined) text = span(seconds);
    if (element.dataset.clock !== undefined) {
      const parts = element.dataset.clock === "date" ? DATE_AND_TIME : { timeStyle: "medium" };
      text = new Intl.DateTimeFormat(undefined, { ...parts, timeZone: zone, hour12: false }).format(date);
    }
    if (element.textContent !== text) element.textContent = text;
    const title = exact(date);
    if (element.title !== title) element.title = title;
  }
}

async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Without TLS and off localhost there is no clipboard API.
    const area = document.createElement("textarea");
    area.value = text;
    document.body.append(area);
    area.select();
    document.execCommand("copy");
    area.remove();
  }
}

function say(text) {
  document.getElementById("said").textContent = text;
}

// The previous page may have left a message to show here.
const left = sessionStorage.getItem("dms-said");
if (left) {
  sessionStorage.removeItem("dms-said");
  const alert = document.createElement("div");
  alert.className = "alert alert-info";
  alert.setAttribute("role", "status");
  alert.textContent = left;
  document.getElementById("announcements").append(alert);
}

// One dialog can serve many items. The button that opens it names the item (data-fill), which is shown, and submitted if
// the button has no other value for that (data-value).
function open(dialog, about, value) {
  if (!dialog) return;
  for (const place of dialog.querySelectorAll("[data-filled]")) {
    if (place.matches("input")) place.value = value ?? about;
    else place.textContent = about;
  }
  dialog.showModal();
}

window.dmsCopy = async (button, text) => {
  await copy(text);
  button.classList.add("copied");
  say("Copied");
  setTimeout(() => button.classList.remove("copied"), 1500);
};

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (button) await window.dmsCopy(button, button.dataset.copy);
  const opener = event.target.closest("[data-open]");
  if (opener) open(document.getElementById(opener.dataset.open), opener.dataset.fill, opener.dataset.value);
  if (event.target.closest("[data-close]")) event.target.closest("dialog")?.close();
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(event.target) || opener) menu.open = false;
  }
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    menu.open = false;
    menu.querySelector("summary").focus();
  }
});

// Disable the button after a submit, so that a form is sent once. Coming back through the history enables it again.
document.addEventListener("submit", (event) => {
  const button = event.target.querySelector("button:not([type=button])");
  if (event.target.method === "post" && button) setTimeout(() => { button.disabled = true; }, 0);
});
window.addEventListener("pageshow", (event) => {
  // On a fresh page, the site has disabled a button on purpose.
  if (!event.persisted && performance.getEntriesByType("navigation")[0]?.type !== "back_forward") return;
  for (const button of document.querySelectorAll("form[method=post] button[disabled]")) button.disabled = false;
});

function wantedTheme() {
  try { return localStorage.getItem("theme") || "auto"; } catch { return "auto"; }
}
for (const choice of document.querySelectorAll("[data-theme]")) {
  choice.checked = choice.value === wantedTheme();
  choice.addEventListener("change", () => {
    try { localStorage.setItem("theme", choice.value); } catch { /* storage refused */ }
    document.dispatchEvent(new Event("dms:theme-apply"));
  });
}

refreshTimes();
setInterval(refreshTimes, 1000);
document.addEventListener("dms:morphed", refreshTimes);

// Return a drawing library once it has loaded; load it a second time if the first download was cut off.
window.dmsProgram = async (name) => {
  if (!window[name]) {
    const again = document.createElement("script");
    again.src = document.querySelector(`script[src*="${name}"]`).src;
    const ended = new Promise((done) => { again.onload = again.onerror = done; });
    document.head.append(again);
    await ended;
    again.remove();
  }
  return window[name];
};
window.dmsDrawer = () => window.dmsProgram("uPlot");

// A chart of a short time labels its ticks with seconds, one of a long time with days.
window.dmsTimeStep = (days) => (days > 1 ? "day" : days < 1 / 144 ? "second" : "minute");
window.dmsTimeLabels = (days) => {
  const minute = { hour: "2-digit", minute: "2-digit", hour12: false };
  const parts = { day: { day: "numeric", month: "short" }, minute, second: { ...minute, second: "2-digit" } };
  const clock = new Intl.DateTimeFormat(undefined, { ...parts[window.dmsTimeStep(days)], timeZone: document.body.dataset.zone || undefined });
  return (_, ticks) => ticks.map((tick) => clock.format(tick * 1000));
};

// Show in a chart's box that the library is missing. The aria-label of the box still has the figures.
window.dmsUndrawn = (box) => {
  const told = box.querySelector(".chart-empty");
  told.hidden = false;
  told.textContent = "The chart library did not load. Reload the page.";
};
