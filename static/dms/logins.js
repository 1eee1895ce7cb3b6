// Show and Copy for generated logins. The page has no value until a click fetches it, which the site audits.
const MASK = "••••••••";

async function fetchValue(row) {
  const { deployment, csrf } = row.closest("#logins").dataset;
  const response = await fetch("/api/v1/dms/node/allocation/exec/secret", {
    method: "POST",
    cache: "no-store",
    headers: { "Content-Type": "application/json", "X-CSRFToken": csrf },
    body: JSON.stringify({ EnsembleID: deployment, Name: row.dataset.secret }),
  }).catch(() => null);
  const body = await response?.json().catch(() => null);
  if (!body || !response.ok) throw new Error(body?.detail ?? "The site does not answer. Try again.");
  return body.Secret;
}

// An empty value hides it. Live updates leave a touched row alone.
function displayValue(row, value) {
  row.dataset.touched = value ? "1" : "";
  row.querySelector("output").textContent = value || MASK;
  row.querySelector("[data-label]").textContent = value ? "Hide" : "Show";
}

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-login]");
  if (!button) return;
  const row = button.closest("[data-secret]");
  const output = row.querySelector("output");
  const shown = row.dataset.touched ? output.textContent : "";
  try {
    if (button.dataset.login === "copy") await window.dmsCopy(button, shown || await fetchValue(row));
    else displayValue(row, shown ? "" : await fetchValue(row));
  } catch (error) {
    output.textContent = error.message;
  }
});

// The browser keeps a page for its Back button, also after a logout.
window.addEventListener("pagehide", () => {
  for (const row of document.querySelectorAll("#logins [data-touched]")) displayValue(row, "");
});
