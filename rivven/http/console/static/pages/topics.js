import { get, Problem, send } from "../api.js";
import { askIfEffects } from "../effects.js";
import { badges, button, h, heading, href, link } from "../elements.js";
import { count, lines, messageCount, rate, retention, size } from "../format.js";
import { ask, checkbox, choice, field, filters, searchField } from "../forms.js";
import { list, view } from "../views.js";
import { deletedTopics, undoNotice } from "./deleted-topics.js";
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
  const undo = page.query.deleted && view(() => undoNotice(page, page.query.deleted), null);
  return [
    heading("Topics", "Open a topic to read or produce messages.", page.me.creates_topics && button("New topic", create, "primary")),
    undo,
    filters(page, rows, searchField(page, "Part of a name"), checkbox("Internal topics", "internal", page.query.internal)),
    rows,
    page.me.grace_ms > 0 && deletedTopics(() => undo?.reload()),
  ];
}
