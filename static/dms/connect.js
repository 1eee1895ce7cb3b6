// The tab Network: the browser makes the key of a computer, so that the site gets only its public half.
// The private half waits in this browser tab until the configuration is downloaded.
const kept = (publicKey) => `dms-wireguard-${publicKey}`;
const base64 = (urlSafe) => `${urlSafe.replaceAll("-", "+").replaceAll("_", "/")}=`;

async function keyPair() {
  const { privateKey } = await crypto.subtle.generateKey({ name: "X25519" }, true, ["deriveBits"]);
  const { d, x } = await crypto.subtle.exportKey("jwk", privateKey);
  return { privateKey: base64(d), publicKey: base64(x) };
}

function sayWhichKey() {
  const button = document.querySelector("[data-configuration]");
  if (!button) return;
  const here = sessionStorage.getItem(kept(button.dataset.publicKey)) !== null;
  document.querySelector("[data-with-key]").hidden = !here;
  document.querySelector("[data-without-key]").hidden = here;
}

// The key is dropped only when the person leaves the page, so that a cancelled download can be repeated.
const downloaded = new Set();
window.addEventListener("pagehide", () => {
  for (const name of downloaded) sessionStorage.removeItem(name);
});

document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-configuration]");
  if (!button) return;
  const { configuration, publicKey, noKey, file } = button.dataset;
  const privateKey = sessionStorage.getItem(kept(publicKey));
  const text = privateKey ? configuration.replace(noKey, `PrivateKey = ${privateKey}`) : configuration;
  const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: file }).click();
  downloaded.add(kept(publicKey));
});
document.addEventListener("dms:morphed", sayWhichKey);
sayWhichKey();

// Browsers make keys only on pages with TLS or on localhost. Elsewhere the person gives the public key.
const form = document.querySelector("form[data-connect]");
const pair = form && await keyPair().catch(() => null);
if (pair) {
  const field = form.elements.public_key;
  field.required = false;
  form.querySelector("[data-makes-keys]").hidden = false;
  form.addEventListener("formdata", ({ formData }) => {
    if (field.value.trim()) return;
    sessionStorage.setItem(kept(pair.publicKey), pair.privateKey);
    formData.set("public_key", pair.publicKey);
  });
}
