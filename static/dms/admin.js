// The admin panel: the buttons of a list work once a row is selected, and confirmations name what they affect.
const listCheckboxes = () => [...document.querySelectorAll("input.action-select")];
const toggle = document.getElementById("action-toggle");

function showSelection() {
  const selected = listCheckboxes().filter((box) => box.checked);
  if (toggle) toggle.checked = selected.length > 0 && selected.length === listCheckboxes().length;
  for (const button of document.querySelectorAll("[data-chosen]")) button.disabled = selected.length === 0;
  for (const counter of document.querySelectorAll("[data-count]")) counter.textContent = selected.length ? `${selected.length} selected` : "Select rows first";
  for (const list of document.querySelectorAll("[data-chosen-names]")) {
    list.replaceChildren(...selected.map((box) => Object.assign(document.createElement("li"), { textContent: box.dataset.name })));
  }
}

document.addEventListener("change", (event) => {
  if (event.target === toggle) for (const box of listCheckboxes()) box.checked = toggle.checked;
  showSelection();
});
// Enter on a checkbox would submit the form with its first action, and skip the confirmation.
document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.target.matches("#changelist-form input")) event.preventDefault();
});
document.addEventListener("click", (event) => {
  const opener = event.target.closest("[data-post-to]");
  if (opener) document.getElementById(opener.dataset.open).querySelector("form").action = opener.dataset.postTo;
});
window.addEventListener("pageshow", showSelection);
