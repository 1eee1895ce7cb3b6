// The forms of the browsable API. Each sends the request that a program would send, and shows the answer.

// Return the filled fields as pairs of a name and its JSON text. Numbers stay text: some are above 2^53.
function members(form) {
  return [...form.querySelectorAll("[data-kind]")].filter((field) => field.value !== "").map((field) => {
    const emptied = form.dataset.method === "PATCH" && field.value === '""';
    if (field.dataset.kind !== "json" && !emptied) return [field.name, JSON.stringify(field.value)];
    try { JSON.parse(field.value); } catch { throw new Error(`${field.name} must be JSON, such as 1.5, ["a"] or {"a": "b"}.`); }
    return [field.name, field.value];
  });
}

async function send(form) {
  const { method } = form.dataset;
  const address = new URL(form.getAttribute("action"), location.href);
  address.searchParams.delete("format");
  const headers = { Accept: "text/html", "X-CSRFToken": form.querySelector("[name=csrfmiddlewaretoken]").value };
  const given = members(form);
  let body;
  if (method === "DELETE") {
    for (const [name, text] of given) address.searchParams.set(name, JSON.parse(text));
  } else if (method !== "OPTIONS") {
    headers["Content-Type"] = "application/json";
    body = `{${given.map(([name, text]) => `${JSON.stringify(name)}:${text}`).join(",")}}`;
  }
  const response = await fetch(address, { method, headers, body });
  const text = await response.text();
  const answer = new DOMParser().parseFromString(text, "text/html").getElementById("answer");
  if (!answer) throw new Error(`${response.status} ${text.slice(0, 300)}`);
  const shown = document.getElementById("answer");
  shown.replaceChildren(...answer.childNodes);
  shown.focus();
  if (response.ok) form.reset();
}

for (const form of document.querySelectorAll("form[data-method]")) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    // The handler of all pages would disable the button for good.
    event.stopPropagation();
    const [button, fault] = [form.querySelector("button"), form.querySelector(".field-error")];
    button.disabled = true;
    const said = await send(form).then(() => "", (error) => error.message);
    button.disabled = false;
    if (fault) Object.assign(fault, { textContent: said, hidden: !said });
  });
}

// The address of a filtered list has only the filters in use.
document.querySelector("form[data-filter]")?.addEventListener("formdata", ({ formData }) => {
  for (const [name, value] of [...formData]) if (value === "") formData.delete(name);
});
