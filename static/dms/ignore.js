// Applies a folder's ignore file before an upload. The site matches the paths, so the rules exist only once.
// An entry has the `steps` of its path, and a `file` unless it is a folder.
const IGNORE_FILES = [".dmsignore", ".dockerignore"];
const PATHS_PER_REQUEST = 500;

const getPath = (entry) => entry.steps.join("/");
const getParentPath = (entry) => entry.steps.slice(0, -1).join("/");

async function fetchVerdicts(url, ignoreFile, entries) {
  const body = new FormData();
  body.set("csrfmiddlewaretoken", document.querySelector("[name=csrfmiddlewaretoken]").value);
  body.set("ignore_file", ignoreFile, ignoreFile.name);
  body.set("paths", JSON.stringify(entries.map(getPath)));
  const response = await fetch(url, { method: "POST", body, redirect: "error" });
  const answer = await response.json().catch(() => ({}));
  if (!response.ok) throw new Error(answer.detail || `the site answered ${response.status}`);
  return answer.verdicts;
}

// Asks level by level, so that the content of a folder such as .venv is never listed.
async function findSentPaths(url, ignoreFile, entries) {
  const sentPaths = new Set([""]);
  let openFolders = new Set([""]);
  for (let depth = 1; openFolders.size; depth += 1) {
    const level = entries.filter((entry) => entry.steps.length === depth && openFolders.has(getParentPath(entry)));
    openFolders = new Set();
    for (let start = 0; start < level.length; start += PATHS_PER_REQUEST) {
      const batch = level.slice(start, start + PATHS_PER_REQUEST);
      const verdicts = await fetchVerdicts(url, ignoreFile, batch);
      for (const [index, entry] of batch.entries()) {
        if (!entry.file && verdicts[index] !== "ignored-with-content") openFolders.add(getPath(entry));
        if (verdicts[index] !== "sent") continue;
        // It needs the folders on its way, even ignored ones.
        for (let length = 1; length <= depth; length += 1) sentPaths.add(entry.steps.slice(0, length).join("/"));
      }
    }
  }
  return sentPaths;
}

// Returns the entries to send, and the name of the ignore file, if there is one.
export async function applyIgnoreFile(url, entries) {
  const topFiles = new Map(entries.filter((entry) => entry.steps.length === 1).map((entry) => [getPath(entry), entry.file]));
  const ignoreName = IGNORE_FILES.find((name) => topFiles.get(name));
  if (!ignoreName) return { kept: entries };
  const sentPaths = await findSentPaths(url, topFiles.get(ignoreName), entries);
  return { kept: entries.filter((entry) => sentPaths.has(getPath(entry))), ignoreName };
}
