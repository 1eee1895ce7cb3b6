// Fill the link into the page of an invitation: only the browser knows the secret part of the link.
const link = window.location.href;
for (const place of document.querySelectorAll("[data-invitation]")) place.textContent = link;
for (const button of document.querySelectorAll("[data-invitation-copy]")) button.dataset.copy = link;

function isForComputer() {
  try {
    const { can } = JSON.parse(atob(window.location.hash.slice(1).replaceAll("-", "+").replaceAll("_", "/")));
    return can.join() === "/dms/computer/join";
  } catch {
    return false; // `machines join` explains a damaged link
  }
}

const kind = isForComputer() ? "computer" : "site";
for (const text of document.querySelectorAll("[data-invitation-for]")) {
  text.hidden = text.dataset.invitationFor !== kind;
}
