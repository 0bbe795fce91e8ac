import { get } from "../api.js";
import { difference, listing } from "../difference.js";
import { badge, button, facts, h, heading, link, section, when } from "../elements.js";
import { choice, filters, show } from "../forms.js";
import { coloured, indented } from "../payload.js";
import { list, slice, view } from "../views.js";
import { editSchema } from "./subjects.js";

// What makes one version differ from another, as lines.
function textOf({ type, text, references, metadata, rule_set: rules }) {
  return [
    type === "PROTOBUF" ? text.trimEnd() : indented(text),
    ...references.map(({ name, subject, version }) => `// ${name} is ${subject}, version ${version}`),
    metadata && `// metadata\n${indented(metadata)}`,
    rules && `// ruleSet\n${indented(rules)}`,
  ].filter(Boolean).join("\n");
}

export default async function subject(page) {
  const { query } = page;
  const { name } = query;
  const { versions, compatibility, mode, may_register: mayRegister } = await get("/subject", { name });
  const numbers = versions.map(({ version }) => version);
  const load = (version) => get("/subject/version", { name, version }).then(textOf);
  query.version ??= (versions.find(({ deleted }) => !deleted) ?? versions[0]).version;

  const shown = view(async () => {
    const [text, other] = await Promise.all([load(query.version), query.against && load(query.against)]);
    return other ? difference(other, text) : listing(text);
  });
  const changes = (version) => {
    const against = numbers.find((other) => other < version);
    return against && link(`Changes from ${against}`, "subject", { name, version, against });
  };
  const rows = list(async (part) => slice(versions, part), [
    ["Version", ({ version, deleted }) => [link(version, "subject", { name, version }), deleted && [" ", badge("deleted", "warn")]]],
    ["Schema id", ({ id }) => id, "number"],
    ["Type", ({ type }) => badge(type), "short"],
    ["Registered", (version) => when(version.created_ms), "short"],
    ["Difference", ({ version }) => changes(version), "short"],
  ], "No versions.");
  const chosen = (route) => get(route, { name, version: query.version });
  const sample = async () => show(`A sample value of version ${query.version}`, listing(coloured((await chosen("/subject/sample")).text)));
  const edit = async () => editSchema({ name, ...(await chosen("/subject/version")) }, mayRegister);
  return [
    heading(name, "A subject of the schema registry.",
      button("Sample value", sample), mayRegister ? button("New version", edit, "primary") : button("Check a schema", edit)),
    h("div.card", {}, facts({ Compatibility: compatibility, Mode: mode })),
    filters(page, { restart: shown.reload },
      choice("Version", "version", numbers, query.version),
      choice("Compared with", "against", [["", "Nothing"], ...numbers], query.against)),
    shown,
    section("Versions", rows),
  ];
}
