// Lists of the admin panel: choose all rows at once. The buttons work once a row is chosen.
const boxes = () => [...document.querySelectorAll("input.action-select")];
const all = document.getElementById("action-toggle");

function count() {
  const chosen = boxes().filter((box) => box.checked).length;
  if (all) all.checked = chosen > 0 && chosen === boxes().length;
  for (const button of document.querySelectorAll("[data-chosen]")) button.disabled = chosen === 0;
  for (const place of document.querySelectorAll("[data-count]")) place.textContent = chosen === 1 ? "the chosen row" : `the ${chosen} chosen rows`;
}

document.addEventListener("change", (event) => {
  if (event.target === all) for (const box of boxes()) box.checked = all.checked;
  count();
});
window.addEventListener("pageshow", count);
