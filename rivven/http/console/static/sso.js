// Single sign-on by redirect. Only this tab of this origin has the ticket that can finish its login.

import { Problem, keepSession, provider, request, storageKey } from "./api.js";

const PENDING = storageKey("sso-pending");
const LOGOUT = storageKey("sso-logout");

export const offer = () => request("GET", "sso").catch(() => null);

// The provider returns to one address. A login that begins at another node moves there first.
export async function begin({ address }) {
  if (new URL(address).href !== location.origin + location.pathname) return location.assign(`${address}?sso${location.hash}`);
  const { ticket, state, url } = await request("POST", "sso");
  sessionStorage.setItem(PENDING, JSON.stringify({ ticket, state, page: location.hash }));
  location.assign(url);
}

// Goes on with what the query of the address says, and removes it from there.
export async function resume(query, loggedIn) {
  const pending = JSON.parse(sessionStorage.getItem(PENDING));
  const ours = pending !== null && pending.state === query.get("state");
  history.replaceState(null, "", location.pathname + (ours ? pending.page : location.hash));
  if (query.has("sso")) {
    const offered = !loggedIn && (await offer());
    return offered && begin(offered);
  }
  // Anybody can write a link, so its text is shown only if it has this tab's state.
  if (!ours) throw new Problem(401, { detail: "this login was not started in this tab; try again" });
  sessionStorage.removeItem(PENDING);
  if (query.has("error")) {
    const text = [query.get("error"), query.get("error_description")].filter(Boolean).join(": ");
    throw new Problem(401, { detail: `the provider has refused the login: ${text.slice(0, 300)}` });
  }
  const { ticket, state } = pending;
  const answer = await request("POST", "sso/session", { ticket, state, code: query.get("code"), iss: query.get("iss") });
  keepSession(answer);
  if (!answer.logout_url) return;
  const withoutToken = new URL(answer.logout_url);
  withoutToken.searchParams.delete("id_token_hint");
  localStorage.setItem(LOGOUT, withoutToken);
}

// Where the last single sign-on can be ended at its provider. It is offered once.
export function takeLogoutAddress() {
  const address = provider.logout ?? localStorage.getItem(LOGOUT);
  provider.logout = null;
  localStorage.removeItem(LOGOUT);
  return address;
}
