// Fetches the last lines of a failed instance. The page does not have them, because another site may be slow to answer.
const CONTROL = /\u001b\[[0-9;?]*[A-Za-z]/g;

async function fill(place) {
  place.dataset.touched = "1"; // live updates leave it alone from now on
  try {
    const answer = await fetch(place.dataset.lines, { credentials: "same-origin" });
    const text = answer.ok ? await answer.text() : `The log cannot be read: ${(await answer.json()).detail}`;
    place.textContent = text.replace(CONTROL, "") || "It has written nothing.";
    place.scrollTop = place.scrollHeight;
  } catch {
    delete place.dataset.touched;
  }
}

function look() {
  document.querySelectorAll("[data-lines]:not([data-touched])").forEach(fill);
}

document.addEventListener("dms:morphed", look);
look();
