import { get, path, Problem, send } from "../api.js";
import { askIfEffects } from "../effects.js";
import { badges, button, h, heading, href, link, section, when } from "../elements.js";
import { count, lines, messageCount, rate, retention, size } from "../format.js";
import { ask, checkbox, choice, confirm, field, filters, searchField } from "../forms.js";
import { list } from "../views.js";
import { withUnit } from "./settings.js";

const POLICIES = [["", "Default"], ["delete", "Delete old messages"], ["compact", "Keep the last of each key"], ["compact,delete", "Both"]];

function settingsOf(fields, further) {
  const settings = new Map(Object.entries(fields).filter(([, value]) => value.trim()));
  for (const line of lines(further)) {
    const [, name, value] = line.match(/^([^=]+?)\s*=\s*(.*)$/) ?? [];
    if (!name || settings.has(name)) throw new Problem(422, { detail: name ? `the setting ${name} is given twice` : `write name=value in place of “${line}”` });
    settings.set(name, value);
  }
  return Object.fromEntries(settings);
}

function create() {
  const optional = (label, name, more) => field(label, name, { placeholder: "Default", ...more });
  const fields = [
    field("Name", "name", { required: true }),
    h("div.fields", {},
      field("Partitions", "partitions", { type: "number", min: 1, value: 1, required: true }),
      optional("Replicas", "replicas", { type: "number", min: 1 }),
      optional("In-sync replicas for a write", "min.insync.replicas", { type: "number", min: 1 })),
    choice("Cleanup", "cleanup.policy", POLICIES),
    h("div.fields", {},
      optional("Keep for", "retention.ms", { hint: "12h, 7d, or -1 for no limit" }),
      optional("Keep in each partition", "retention.bytes", { hint: "10GiB, or -1 for no limit" }),
      optional("Largest batch", "max.message.bytes", { hint: "512KiB, 8MiB" })),
    field("Further settings", "further", { rows: 2, placeholder: "segment.ms=1d", hint: "One on each line." }),
  ];
  return ask("New topic", fields, "Create", async ({ name, partitions, replicas, further, ...usual }) => {
    const settings = settingsOf(usual, further);
    const query = { name, retention: settings["retention.ms"], policy: settings["cleanup.policy"] };
    const effects = query.retention ? (await get("/new-topic/plan", query)).effects : [];
    return askIfEffects(effects, `Create ${name}?`, "Create it anyway", async () => {
      await send("POST", "/topics", { name, partitions, replicas: replicas || null, settings });
      location.hash = href("topic", { name });
    });
  }, "primary", "wide");
}

const WIDEN = "Restore even if somebody gains access";

// The broker's refusal names the command's flag.
function withCheckbox(error) {
  error.message = error.message.replace("--allow-new-readers", `“${WIDEN}”`);
  throw error;
}

const restore = ({ topic, id }) =>
  ask(`Restore ${topic}?`, [
    field("Name", "name", { required: true, value: topic, pattern: " *[\\w.\\-]{1,249} *", hint: "Up to 249 letters, digits, dots, hyphens and underscores." }),
    checkbox(`${WIDEN} (administrators only)`, "widen"),
  ], "Restore", async ({ name, widen }) => {
    await send("POST", path`/v1/deleted-topics/${topic}/restore`, { id, name, ...(widen && { allow_new_readers: true }) }).catch(withCheckbox);
    location.hash = href("topic", { name });
  });

const purge = ({ topic, id }) =>
  confirm(`Purge ${topic}?`, "It cannot be restored afterwards.", "Purge", () => send("POST", path`/v1/deleted-topics/${topic}/purge`, { id }));

function deleted() {
  const rows = list((part) => get("/v1/deleted-topics", part), [
    ["Topic", ({ topic }) => topic],
    ["Partitions", ({ partitions }) => count(partitions), "number"],
    ["Deleted", ({ deleted_ms }) => when(deleted_ms)],
    ["Purged", ({ until_ms }) => when(until_ms)],
    ["", (each) => [button("Restore", () => restore(each)), rows.button("Purge", () => purge(each))]],
  ], "No deleted topics can be restored.");
  return section("Deleted topics", rows);
}

const ownSettings = ({ settings }) => (settings ?? []).filter(({ own }) => own).map((each) => `${each.name}=${withUnit(each) ?? each.value}`);

export default function topics(page) {
  const rows = list((part) => get("/topics", { ...part, text: page.query.text, internal: page.query.internal }), [
    ["Topic", ({ name }) => link(name, "topic", { name }), "", ""],
    ["Partitions", (topic) => count(topic.partitions), "number", "partitions"],
    ["Messages", messageCount, "number", "messages"],
    ["Size", (topic) => size(topic.bytes), "number", "bytes"],
    ["Rate", rate, "number", "rate"],
    ["Retention", (topic) => retention(topic.settings), "short"],
    ["Own settings", (topic) => badges(ownSettings(topic))],
  ], "No topics to show.", page);
  page.every(5, rows.reload);
  return [
    heading("Topics", "Open a topic to read or produce messages.", page.me.creates_topics && button("New topic", create, "primary")),
    filters(page, rows, searchField(page, "Part of a name"), checkbox("Internal topics", "internal", page.query.internal)),
    rows,
    page.me.grace_ms > 0 && deleted(),
  ];
}
