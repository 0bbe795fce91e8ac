import { get } from "../api.js";
import { badge, button, heading, href, link, when } from "../elements.js";
import { count } from "../format.js";
import { filters, searchField } from "../forms.js";
import { list } from "../views.js";
import schemaForm from "./schema-form.js";

// Opens the form, and then the version that it has registered.
export async function editSchema(schema, mayRegister) {
  const made = await schemaForm(schema, mayRegister);
  if (made) location.hash = href("subject", { name: made.name, version: made.version });
}

export default function subjects(page) {
  const rows = list((part) => get("/subjects", { ...part, text: page.query.text }), [
    ["Subject", ({ name, versions }) => [link(name, "subject", { name }), !versions && [" ", badge("deleted", "warn")]]],
    ["Type", ({ latest }) => badge(latest.type), "short"],
    ["Versions", (subject) => count(subject.versions), "number"],
    ["Latest", ({ latest }) => latest.version, "number"],
    ["Compatibility", (subject) => subject.compatibility, "short"],
    ["Registered", ({ latest }) => when(latest.created_ms), "short"],
  ], "No subjects to show.");
  return [
    heading("Schemas", "Open a subject to see its versions and what has changed between them.",
      page.me.writes_topics && button("Register a schema", () => editSchema({}, true), "primary")),
    filters(page, rows, searchField(page, "Part of a name")),
    rows,
  ];
}
