// Asks before secrets and virtual environments in a folder leave this machine. dmsweb/client/files/ignore.py has the same names.
const PRIVATE = /^(\.venv|\.env(?!\.(example|sample|template)$)(\..+)?)$/;
const NAMED_MAX = 6;

// Returns the entries to send; none if the person cancels. `stepsOf` gives the path of an entry in the chosen folder.
export async function agreed(entries, stepsOf) {
  const privateOf = (entry) => {
    const steps = stepsOf(entry);
    return steps.slice(0, steps.findIndex((step) => PRIVATE.test(step)) + 1).join("/");
  };
  const found = [...new Set(entries.map(privateOf))].filter(Boolean).sort();
  if (!found.length) return entries;
  const dialog = document.getElementById("private-dialog");
  const more = found.length > NAMED_MAX ? ` and ${found.length - NAMED_MAX} more` : "";
  document.getElementById("private-names").textContent = found.slice(0, NAMED_MAX).join(", ") + more;
  dialog.returnValue = "";
  dialog.showModal();
  await new Promise((done) => { dialog.addEventListener("close", done, { once: true }); });
  if (dialog.returnValue === "all") return entries;
  return dialog.returnValue ? entries.filter((entry) => !privateOf(entry)) : [];
}
