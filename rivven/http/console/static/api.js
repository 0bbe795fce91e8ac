// Calls to the broker. The cookie counts only together with the CSRF token, which all tabs share.

// Behind a proxy, the consoles of several brokers may share one origin, and so one storage.
export const storageKey = (name) => name + location.pathname.replace(/\/console\/$/, "");

const TOKEN = storageKey("csrf-token");

export class Problem extends Error {
  constructor(status, { detail, fields = [] }) {
    const reasons = fields.map(({ field, reason }) => `${field.split(".")[1] ?? field}: ${reason}`);
    const text = reasons.join("; ") || detail || `the broker answered ${status}`;
    super(text[0].toUpperCase() + text.slice(1).replace(/\.?$/, "."));
    this.status = status;
  }
}

// Pages that refresh themselves must not keep the session of somebody who has left.
let active = true;
for (const event of ["pointerdown", "keydown", "wheel"]) {
  addEventListener(event, () => (active = true), { capture: true, passive: true });
}

export async function request(method, url, body, headers) {
  const response = await fetch(url, {
    method,
    body: body && JSON.stringify(body),
    headers: { "Content-Type": "application/json", "X-CSRF-Token": localStorage.getItem(TOKEN), ...headers },
  }).catch(() => {
    throw new Problem(0, { detail: "the broker does not answer" });
  });
  if (!response.ok) throw new Problem(response.status, await response.json().catch(() => ({})));
  const unheard = response.headers.get("Rivven-Unheard-Nodes");
  if (unheard) dispatchEvent(new CustomEvent("unheard", { detail: unheard }));
  return response.status === 204 ? null : response.json();
}

export async function send(method, route, body) {
  const headers = active ? {} : { "X-Refresh": "1" };
  const token = localStorage.getItem(TOKEN);
  active = false;
  try {
    return await request(method, `api${route}`, body, headers);
  } catch (error) {
    if (error.status === 401 && token === localStorage.getItem(TOKEN)) {
      localStorage.removeItem(TOKEN);
      dispatchEvent(new Event("session-ended"));
    }
    throw error;
  }
}

export const get = (route, query) => send("GET", route + queryString(query));

export function queryString(query = {}) {
  const pairs = Object.entries(query)
    .flatMap(([name, values]) => [values].flat().map((value) => [name, value]))
    .filter(([, value]) => value != null && value !== "");
  return pairs.length ? `?${new URLSearchParams(pairs)}` : "";
}

// Use it as a tag of a template: every inserted name stays one part of the path.
export const path = (parts, ...names) => String.raw(parts, ...names.map(encodeURIComponent));

// Use it with `catch`: an answer with one of these statuses becomes null.
export function nullOn(...statuses) {
  return (error) => (statuses.includes(error.status) ? null : Promise.reject(error));
}

// Ask several nodes. It fails only if none answers.
export async function fromNodes(nodes, route, query) {
  const results = await Promise.allSettled(nodes.map(async (node) => ({ node, ...(await get(route, { ...query, node })) })));
  const answers = results.flatMap((result) => result.value ?? []);
  if (!answers.length) throw results[0].reason;
  return { answers, silent: nodes.filter((_, index) => results[index].reason) };
}

export const hasSession = () => localStorage.getItem(TOKEN) !== null;

// The address that ends a single sign-on at its provider. It holds the ID token, so it stays in memory.
export const provider = { logout: null };

export function keepSession(answer) {
  localStorage.setItem(TOKEN, answer.csrf_token);
  provider.logout = answer.logout_url;
}

export async function logIn(authorization) {
  keepSession(await request("POST", "session", undefined, authorization && { Authorization: authorization }));
}

export async function logOut() {
  try {
    const answer = await request("DELETE", "session").catch(nullOn(401));
    provider.logout = answer?.logout_url ?? provider.logout;
  } finally {
    localStorage.removeItem(TOKEN);
  }
}

// Another tab has logged in or out, so this one may show the wrong person's pages.
addEventListener("storage", (event) => event.key === TOKEN && location.reload());
