import { get, send } from "../api.js";
import { badges, button, heading, href, link } from "../elements.js";
import { count, messageCount, rateMeter, retention, size } from "../format.js";
import { ask, checkbox, field, filters, searchField } from "../forms.js";
import { list } from "../views.js";

function create() {
  const fields = [
    field("Name", "name", { required: true }),
    field("Partitions", "partitions", { type: "number", min: 1, value: 1, required: true }),
  ];
  return ask("New topic", fields, "Create", async (topic) => {
    await send("POST", "/topics", topic);
    location.hash = href("topic", { name: topic.name });
  });
}

const ownSettings = ({ settings }) => (settings ?? []).filter(({ own }) => own).map(({ name, value }) => `${name}=${value}`);

export default function topics(page) {
  const rows = list((part) => get("/topics", { ...part, text: page.query.text, internal: page.query.internal }), [
    ["Topic", ({ name }) => link(name, "topic", { name })],
    ["Partitions", (topic) => count(topic.partitions), "number"],
    ["Messages", messageCount, "number"],
    ["Size", (topic) => size(topic.bytes), "number"],
    ["Rate", rateMeter(), "number"],
    ["Retention", (topic) => retention(topic.settings), "short"],
    ["Own settings", (topic) => badges(ownSettings(topic))],
  ], "No topics to show.");
  page.every(5, rows.reload);
  return [
    heading("Topics", "Open a topic to read its messages.", page.me.creates_topics && button("New topic", create, "primary")),
    filters(page, rows, searchField(page, "Part of a name"), checkbox("Internal topics", "internal", page.query.internal)),
    rows,
  ];
}
