// SPDX-License-Identifier: Apache-2.0
// Exchanges the token from the form or from a `#token=` link for a session cookie, then loads the live page.

const LINK_PREFIX = "#token=";
const INVALID = "Invalid token.";

/** Logs in and reloads the page. Returns an error message if that fails. */
async function logIn(token) {
  if (!/^[!-~]+$/.test(token)) return INVALID; // fetch() throws on some other characters
  const base = location.origin + location.pathname; // without Basic credentials, which fetch() rejects
  const url = new URL(`login?scheme=${location.protocol.slice(0, -1)}`, base);
  const response = await fetch(url, { headers: { "Heliograph-Token": token } });
  if (!response.ok) return response.status === 401 ? INVALID : `Login failed with status ${response.status}.`;
  if ((await fetch(base, { method: "HEAD" })).status === 401) return "The token is valid, but the session cookie was blocked.";
  location.reload();
  return "";
}

async function submit(token) {
  document.getElementById("error").textContent = await logIn(token.trim()).catch(() => "The service is unreachable.");
}

function logInFromLink() {
  if (!location.hash.startsWith(LINK_PREFIX)) return;
  const token = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token");
  history.replaceState(null, "", location.pathname + location.search);
  submit(token);
}

document.getElementById("login").addEventListener("submit", (event) => {
  event.preventDefault();
  submit(document.getElementById("token").value);
});
addEventListener("hashchange", logInFromLink);
logInFromLink();
