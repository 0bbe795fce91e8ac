// The frame around the pages: the login, navigation and theme. A page is loaded when it is first opened.

import { get, hasSession, logOut } from "./api.js";
import { button, detail, fill, h, href, link, notice } from "./elements.js";
import { failure } from "./views.js";

const MENU = {
  Cluster: { overview: "Overview", brokers: "Brokers", bridges: "Bridges", quotas: "Quotas" },
  Data: { topics: "Topics", groups: "Consumer groups", transactions: "Transactions", subjects: "Schemas", sources: "Sources", transforms: "Transforms" },
  Access: { users: "Users", tokens: "Tokens", acls: "ACLs", roles: "Roles", rights: "Permissions", denials: "Why denied?", policies: "Cedar policies" },
  Security: { rules: "Data rules", findings: "PII findings", sessions: "Sessions", audit: "Audit trail", expiry: "Expiry", keys: "Keys", revocations: "Revocations" },
  Tenancy: { tenants: "Tenants", namespaces: "Namespaces", usage: "Usage" },
};
const TITLES = new Map(Object.values(MENU).flatMap(Object.entries));
const PARENTS = new Map([["topic", "topics"], ["group", "groups"], ["dead-letters", "groups"], ["subject", "subjects"], ["role", "roles"], ["tenant", "tenants"]]);
const NEED_DESCRIBE = ["brokers", "bridges", "users", "acls", "roles", "policies", "rules", "sessions", "audit", "keys", "revocations", "usage"];
const OPERATORS_PAGES = ["brokers", "bridges", "policies", "sessions", "expiry", "keys", "revocations", "tenants"];
const TENANTS_PAGES = ["namespaces", "usage"];
const OF_THE_TENANT = ["users", "namespaces"];

const exists = (me, name) => !(me.namespace ? OPERATORS_PAGES : TENANTS_PAGES).includes(name);
// A tenant owns its users and namespaces, so rights in one namespace say nothing about them.
const mayOn = (me, name) => (me.namespace && OF_THE_TENANT.includes(name) ? me.may_in_tenant : me.may);

function offered(me, name) {
  if (!exists(me, name)) return false;
  if (name === "audit" && me.namespace) return me.may_in_tenant.includes("ALTER");
  if (name === "quotas") return me.may.includes("DESCRIBE_CONFIGS");
  if (name === "tenants" || name === "findings") return me.may.includes("ALTER");
  return mayOn(me, name).includes("DESCRIBE") || ![...NEED_DESCRIBE, ...OF_THE_TENANT].includes(name);
}

const app = document.getElementById("app");
const root = document.documentElement;
let visit = 0;

function switchTheme() {
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (root.dataset.theme = dark ? "light" : "dark"));
}

function sidebar(me, current) {
  const entry = ([name, title]) => h("a", { href: href(name), "aria-current": name === current && "page" }, title);
  const groups = Object.entries(MENU).map(([title, pages]) => {
    const entries = Object.entries(pages).filter(([name]) => offered(me, name));
    return entries.length > 0 && [h("p", {}, title), entries.map(entry)];
  });
  const menu = button("Menu", () => (menu.ariaExpanded = aside.classList.toggle("open")), "menu");
  menu.ariaExpanded = false;
  const aside = h("aside", {},
    button("Skip to content", () => document.querySelector("h1")?.focus(), "skip"),
    h("div.brand", {}, h("img", { src: "logo.svg", alt: "" }), "Rivven", menu),
    h("nav", { "aria-label": "Pages" }, groups),
    h("div.account", {},
      h("div", {}, h("strong", {}, me.principal.replace(/^user:/, "")), detail(me.namespace ? `in ${me.namespace}` : `on node ${me.node}`)),
      h("div.actions", {}, button("Theme", switchTheme), button("Log out", () => logOut().finally(showLogin)))));
  return aside;
}

// What a page gets. Its timers end when another page is opened.
function pageOf(name, query, me, isOpen) {
  return {
    me,
    query,
    mayAlter: mayOn(me, name).includes("ALTER"),
    remember(values) {
      if (isOpen()) history.replaceState(null, "", href(name, Object.assign(query, values)));
    },
    every(seconds, refresh) {
      const tick = async () => {
        if (!isOpen()) return;
        const reading = document.querySelector("dialog") || !getSelection().isCollapsed;
        if (!document.hidden && !reading) await refresh();
        setTimeout(tick, seconds * 1000);
      };
      setTimeout(tick, Math.min(seconds, 1.5) * 1000);
    },
  };
}

function leave() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.dispatchEvent(new Event("leave"));
  const mine = ++visit;
  return () => mine === visit;
}

async function showLogin(reason) {
  const isOpen = leave();
  fill(app);
  document.title = "Log in · Rivven";
  const page = await (await import("./pages/login.js")).default(reason, navigate);
  if (isOpen()) fill(app, page).querySelector("form :is(input, button)")?.focus();
}

async function navigate() {
  if (!hasSession()) return showLogin();
  const isOpen = leave();
  const [, name = "overview", search] = location.hash.match(/^#\/([^?]+)(.*)/) ?? [];
  const current = PARENTS.get(name) ?? name;
  const query = Object.fromEntries(new URLSearchParams(search));
  let me, content;
  try {
    me = await get("/me");
    if (TITLES.has(current) && exists(me, current)) content = await (await import(`./pages/${name}.js`)).default(pageOf(name, query, me, isOpen));
    else content = notice("warn", "There is no such page.");
  } catch (error) {
    if (!me && error.status === 403) return showLogin();
    content = [failure(error), h("div", {}, button("Try again", navigate))];
  }
  if (!isOpen()) return;
  const back = PARENTS.has(name) && h("div.back", {}, link(`← ${TITLES.get(current)}`, current));
  fill(app, me && sidebar(me, current), h("main", {}, back, content));
  document.title = [query.name, TITLES.get(current), "Rivven"].filter(Boolean).join(" · ");
  app.querySelector("nav [aria-current]")?.scrollIntoView({ block: "nearest" });
  scrollTo(0, 0);
  app.querySelector("h1")?.focus();
}

async function start() {
  const query = new URLSearchParams(location.search);
  try {
    if (["sso", "state", "code", "error"].some((name) => query.has(name))) await (await import("./sso.js")).resume(query, hasSession());
  } catch (error) {
    if (!hasSession()) return showLogin(error.message);
  }
  return navigate();
}

addEventListener("hashchange", navigate);
addEventListener("session-ended", () => showLogin("Your session has ended. Log in again."));
// A toast would be gone too soon, or be replaced by that of the change itself.
addEventListener("unheard", ({ detail: nodes }) => {
  const warning = notice("warn", `Node ${nodes} has not confirmed this change. If it is running but unreachable, it still accepts what was revoked.`);
  app.querySelector("main > .unheard")?.remove();
  warning.classList.add("unheard");
  app.querySelector("main").prepend(warning);
});
const silence = notice("bad", "The broker does not answer. What this page shows may be out of date.");
addEventListener("silent", () => app.querySelector("main")?.prepend(silence));
addEventListener("answered", () => silence.remove());
addEventListener("keydown", (event) => {
  const search = app.querySelector("[type=search]");
  if (event.key !== "/" || !search || event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  search.focus();
});
// A page that never refreshes must not stay on the screen after its session, nor look current on a dead link.
setInterval(() => hasSession() && get("/me").catch(() => {}), 30_000);
root.dataset.theme = localStorage.getItem("theme") ?? "";
start();
