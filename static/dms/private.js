// Asks before secrets and virtual environments in a folder leave this machine.
// dmsweb/client/files/private_files.py has the same three expressions.
const PRIVATE_NAME = /^(\.venv|\.env(?!.*\.(example|sample|template)$)(\..+)?|(?!(example|sample|template)\.).+\.env|\.envrc|\.ssh|\.aws|\.gnupg|\.kube|[._]netrc|\.git-credentials|\.pypirc|\.pgpass|id_(rsa|dsa|ecdsa|ed25519)|(kaggle|credentials)\.json|.+\.(p12|pfx))$/i;
const SUSPECT_PATH = /(^|\/)(\.git\/(modules\/.+\/)?config|\.gitmodules|\.npmrc|\.docker\/config\.json|pip\.conf)$|\.(pem|key)$/i;
const CREDENTIALS = /:\/\/([^\s/@:]*:[^\s/@]+|[^\s/@:]{20,})@|authorization:|(password|_auth|_authToken) *= *[^\s$]|"auth":|PRIVATE KEY-----/i;
const SUSPECT_READ_BYTES = 64 * 1024;
const IGNORE_FILES = [".dmsignore", ".dockerignore"];
const NAMED_MAX = 6;

// Returns the path of the private file or folder to which an entry belongs; empty if there is none.
async function findPrivatePath(steps, file) {
  const depth = steps.findIndex((step) => PRIVATE_NAME.test(step)) + 1;
  if (depth) return steps.slice(0, depth).join("/");
  const path = steps.join("/");
  if (!file || !SUSPECT_PATH.test(path)) return "";
  // The upload itself reports a file that cannot be read.
  const text = await file.slice(0, SUSPECT_READ_BYTES).text().catch(() => "");
  return CREDENTIALS.test(text) ? path : "";
}

// Writes a text into its sentence of the dialog, and hides the sentence if there is none.
function fillSentence(id, text) {
  const place = document.getElementById(id);
  place.textContent = text;
  place.closest("p").hidden = !text;
}

// Returns the entries to send; none if the person cancels. `stepsOf` gives the path of an entry in the chosen folder.
export async function agreed(entries, stepsOf, { ignoreFileApplied = false } = {}) {
  const privatePaths = await Promise.all(entries.map((entry) => findPrivatePath(stepsOf(entry), entry.file)));
  const names = [...new Set(privatePaths)].filter(Boolean).sort();
  const ignoreFile = ignoreFileApplied ? "" : IGNORE_FILES.find((name) => entries.some((entry) => stepsOf(entry).join("/") === name));
  if (!names.length && !ignoreFile) return entries;
  const dialog = document.getElementById("private-dialog");
  const more = names.length > NAMED_MAX ? ` and ${names.length - NAMED_MAX} more` : "";
  fillSentence("private-names", names.slice(0, NAMED_MAX).join(", ") + more);
  fillSentence("private-ignore-file", ignoreFile ?? "");
  dialog.querySelector("[value=without]").hidden = !names.length;
  dialog.returnValue = "";
  dialog.showModal();
  await new Promise((done) => { dialog.addEventListener("close", done, { once: true }); });
  if (dialog.returnValue === "all") return entries;
  return dialog.returnValue ? entries.filter((_, index) => !privatePaths[index]) : [];
}
