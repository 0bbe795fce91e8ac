// What the pages about tenants and namespaces share: quotas as fields and as tables.

import { get, path, send, sendIfUnchanged } from "./api.js";
import { badge, badges, muted, table } from "./elements.js";
import { UNKNOWN, count, lines, size, titled } from "./format.js";
import { ask, field } from "./forms.js";
import { list } from "./views.js";

const written = (quotas) => Object.entries(quotas).map(([name, value]) => `${name}=${value}`);
const amount = (name, value) => (/storage|memory|byte/.test(name) ? size(value) : count(value));

export const stateBadge = ({ state }) => badge(state, state === "active" ? "good" : "bad");
export const quotaBadges = ({ quotas }) => badges(Object.entries(quotas).map(([name, value]) => `${name} ${amount(name, value)}`));

export const quotasField = (quotas = {}) =>
  field("Quotas", "quotas", { rows: 4, value: written(quotas).join("\n"), placeholder: "topics=1000\nstorage=1TB", hint: "One on each line." });

// A quota whose line is gone is removed, and one that is as before is not sent.
export function quotaChanges(text, before = {}) {
  const given = Object.fromEntries(lines(text).map((line) => line.match(/^([^=]*?)\s*(?:=\s*(.*))?$/).slice(1)));
  const names = [...new Set([...Object.keys(before), ...Object.keys(given)])];
  const changes = names.map((name) => [name, Object.hasOwn(given, name) ? (given[name] ?? "") : null]);
  return Object.fromEntries(changes.filter(([name, value]) => value !== String(before[name])));
}

export function usageTable({ quotas, used }) {
  return table([
    ["What", (name) => titled(name)],
    ["Used", (name) => (name in used ? amount(name, used[name]) : muted(UNKNOWN)), "number"],
    ["Quota", (name) => (name in quotas ? amount(name, quotas[name]) : muted("none")), "number"],
  ], [...new Set([...Object.keys(used), ...Object.keys(quotas)])], "Nothing is used.");
}

export function namespaceList(tenant, mayAlter) {
  const route = path`/v1/tenants/${tenant}/namespaces`;
  const create = () => ask("New namespace", [field("Name", "name", { required: true }), quotasField()], "Create",
    ({ name, quotas }) => send("POST", route, { name, quotas: quotaChanges(quotas) }));
  // The list is read again also after Cancel, because a refused form needs a newer row.
  async function edit({ name, quotas, etag }) {
    await ask(`Quotas of ${name}`, quotasField(quotas), "Save",
      (values) => sendIfUnchanged(etag, "PATCH", `${route}/${name.split("/")[1]}`, { quotas: quotaChanges(values.quotas, quotas) }));
    return true;
  }
  async function load(part) {
    const answer = await get(route, part);
    return { ...answer, items: answer.items.map((namespace) => ({ ...namespace, etag: answer.etags?.[namespace.name] })) };
  }
  const rows = list(load, [
    ["Namespace", ({ name }) => name],
    ["State", stateBadge, "short"],
    ["Topics", ({ used }) => count(used.topics), "number"],
    ["Partitions", ({ used }) => count(used.partitions), "number"],
    ["Quotas", quotaBadges],
    mayAlter && ["Actions", (namespace) => rows.button("Quotas", () => edit(namespace)), "buttons"],
  ], "No namespaces.");
  return [rows, mayAlter && rows.button("New namespace", create, "primary")];
}
