import { get, send } from "../api.js";
import { badge, code, h, heading, muted } from "../elements.js";
import { count, size } from "../format.js";
import { ask, choice, confirm, field, filters, searchField, showField, warnOfUnmatched } from "../forms.js";
import { list } from "../views.js";

const bytes = (value) => `${size(value)}/s`;
const perSecond = (value) => `${count(value)}/s`;
// For each quota its title, how its value is written, and an example.
const QUOTAS = {
  producer_byte_rate: ["Produce", bytes, "Bytes per second, such as 10MiB"],
  consumer_byte_rate: ["Consume", bytes, "Bytes per second, such as 10MiB"],
  request_percentage: ["Request time", (value) => `${count(value)}%`, "Percent of a node's time"],
  controller_mutation_rate: ["Partition changes", perSecond, "Created or deleted per second"],
  connection_creation_rate: ["New connections", perSecond, "Connections per second"],
};
const NAMES = Object.keys(QUOTAS);
const TYPES = { user: "User", "client-id": "Client id", topic: "Topic", ip: "Address" };
const KINDS = [["user", "A user"], ["client-id", "A client id"], ["user client-id", "A user with a client id"], ["topic", "A topic"], ["ip", "An address"]];

const quotasOf = (types) => (types.includes("ip") ? NAMES.slice(4) : NAMES.slice(0, types.includes("topic") ? 2 : 4));
const described = (entity) => Object.entries(entity).map(([type, name]) => `${TYPES[type].toLowerCase()} ${name ?? "(default)"}`).join(", ");
const quotaField = (name, value) => field(QUOTAS[name][0], name, { value, placeholder: "No limit", hint: `${QUOTAS[name][2]}.` });
const save = (entity, values) => send("PATCH", "/quotas", { entity, values }).then(warnOfUnmatched);

// A size is shown with its unit only if that is exact.
function typed(name, value) {
  const power = name.endsWith("byte_rate") ? [3, 2, 1].find((each) => value % 1024 ** each === 0) : 0;
  return power ? `${value / 1024 ** power}${" KMG"[power]}iB` : value;
}

function create({ namespace }) {
  const kind = choice("For", "kind", KINDS.filter(([types]) => !namespace || types !== "ip"));
  const names = Object.entries(TYPES).map(([type, title]) => field(title, type, { placeholder: "The default for all" }));
  const quotas = NAMES.map((name) => quotaField(name));
  const types = () => kind.control.value.split(" ");
  const arrange = () => [...names, ...quotas].forEach((each) => showField(each, [...types(), ...quotasOf(types())].includes(each.control.name)));
  kind.addEventListener("change", arrange);
  arrange();
  return ask("New quota", [kind, names, quotas], "Save", (given) => {
    const set = quotasOf(types()).filter((name) => given[name].trim());
    if (!set.length) throw Object.assign(new Error("Give at least one limit."), { status: 0 });
    return save(Object.fromEntries(types().map((type) => [type, given[type] || null])), Object.fromEntries(set.map((name) => [name, given[name]])));
  });
}

// The row may be older than somebody else's change, so a quota that is as it was shown is not sent.
function edit({ entity, values }) {
  const fields = quotasOf(Object.keys(entity)).map((name) => quotaField(name, typed(name, values[name])));
  return ask(`Quotas of ${described(entity)}`, fields, "Save", (given) => {
    const changes = Object.entries(given).filter(([name, text]) => text !== String(typed(name, values[name]) ?? ""));
    return changes.length === 0 || save(entity, Object.fromEntries(changes));
  });
}

// The row may be older than the last change, so all quotas go, and not only those that it shows.
function remove({ entity }) {
  const none = Object.fromEntries(quotasOf(Object.keys(entity)).map((name) => [name, null]));
  return confirm("Remove these quotas?", `The limits of ${described(entity)} are removed. A default may then apply.`, "Remove", () => save(entity, none));
}

export default function quotas(page) {
  const mayAlter = page.me.may.includes("ALTER_CONFIGS");
  const rows = list((part) => get("/quotas", { ...part, text: page.query.text }), [
    ["For", ({ entity }) => Object.entries(entity).map(([type, name]) => h("div", {}, muted(TYPES[type]), " ", name === null ? badge("default") : code(name)))],
    ...NAMES.map((name) => [QUOTAS[name][0], ({ values }) => name in values && QUOTAS[name][1](values[name]), "number"]),
    mayAlter && ["Actions", (row) => [rows.button("Edit", () => edit(row)), rows.button("Remove", () => remove(row))], "buttons"],
  ], "No quotas to show.");
  return [
    heading("Quotas", "A client that exceeds a limit is throttled. Each node applies the limits by itself.", mayAlter && rows.button("New quota", () => create(page.me), "primary")),
    filters(page, rows, searchField(page, "User, client id, topic or address")),
    rows,
  ];
}
