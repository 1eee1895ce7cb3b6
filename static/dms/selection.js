// The selection in the list of deployments. It lives here, because a live update resets checkboxes and may push a
// selected row to the next page.
const form = document.getElementById("selection");
const selected = new Set();
const listBoxes = () => [...document.querySelectorAll("input[form=selection]")];

function showSelection() {
  const boxes = listBoxes();
  for (const box of boxes) box.checked = selected.has(box.value);
  const shown = boxes.filter((box) => box.checked).length;
  const all = document.getElementById("select-all");
  if (all) {
    all.checked = shown > 0 && shown === boxes.length;
    all.indeterminate = shown > 0 && shown < boxes.length;
  }
  form.classList.toggle("selection-active", selected.size > 0);
  const runs = boxes.filter((box) => box.checked && "comparable" in box.dataset);
  const compare = document.getElementById("compare-selection");
  compare.hidden = !runs.length;
  compare.search = new URLSearchParams(runs.map((box) => ["run", box.value]));
  const count = document.getElementById("selection-count");
  const text = `${selected.size} selected${shown < selected.size ? `, ${selected.size - shown} no longer on this page` : ""}`;
  if (count.textContent !== text) count.textContent = text;
}

function selectOnly(boxes) {
  selected.clear();
  for (const box of boxes) selected.add(box.value);
  showSelection();
}

document.addEventListener("change", ({ target }) => {
  if (target.id === "select-all") selectOnly(target.checked ? listBoxes() : []);
  if (target.form !== form) return;
  if (target.checked) selected.add(target.value);
  else selected.delete(target.value);
  showSelection();
});
document.getElementById("select-page").addEventListener("click", () => selectOnly(listBoxes()));
form.addEventListener("reset", () => selectOnly([]));
form.addEventListener("formdata", ({ formData }) => {
  formData.delete("id");
  for (const id of selected) formData.append("id", id);
});
document.addEventListener("dms:morphed", showSelection);

// A box may be ticked before this script runs, or by the browser when somebody comes back.
const adoptCheckedBoxes = () => selectOnly(listBoxes().filter((box) => box.checked));
window.addEventListener("pageshow", adoptCheckedBoxes);
adoptCheckedBoxes();
