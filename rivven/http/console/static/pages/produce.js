// The form that produces one message.

import { get, nullOn, path, Problem, send } from "../api.js";
import { button, fill, h, notice, toast } from "../elements.js";
import { ask, checkbox, choice, field, showField, trimmed } from "../forms.js";
import { asText, bytesOf, coloured, compact, hexOf, indented, isText } from "../payload.js";

const FORMATS = [["text", "Text"], ["json", "JSON"], ["hex", "Hex"], ["schema", "JSON, by a schema"]];

// The newest schema of the topic's own subject, if it has one.
export async function newestSchema(name) {
  const newest = (await get("/subject", { name }).catch(nullOn(403, 404)))?.versions.find(({ deleted }) => !deleted);
  return newest && { name, ...newest, ...(await get("/subject/version", { name, version: newest.version })) };
}

export const schemaText = ({ type, text }) => h("pre", { tabindex: 0 }, type === "PROTOBUF" ? text : coloured(indented(text)));

// A text area would change carriage returns, so only hex keeps them.
function draftOf(field) {
  if (!field) return { text: "", format: "text" };
  const { decoded, schema } = field;
  if (decoded && schema.subject && compact(decoded)) return { ...schema, text: indented(asText(decoded)), format: "schema" };
  return field.size && isText(field) && !asText(field).includes("\r") ? { text: asText(field), format: "text" } : { text: hexOf(bytesOf(field)), format: "hex" };
}

// The fields of the key or the value. `read` gives what the route takes.
function part(title, name, topic, schema, draft = {}) {
  const text = field(title, name, name === "key" ? { rows: 1, placeholder: "None" } : { rows: 5 });
  text.control.value = draft.text ?? "";
  const format = choice(`${title} format`, `${name}_format`, FORMATS, draft.format ?? (schema ? "schema" : "text"));
  const subject = field("Subject", `${name}_subject`, { required: true, value: draft.subject ?? `${topic}-${name}` });
  const version = field("Version", `${name}_version`, { type: "number", min: 1, placeholder: "Newest", value: draft.version });
  const source = schema && h("details", {}, h("summary", {}, `${schema.name}, version ${schema.version} (${schema.type})`), schemaText(schema));
  const problem = h("div.problem", {});
  const sample = button(`Sample ${name}`, async () => {
    fill(problem);
    try {
      text.control.value = (await get("/subject/sample", { name: trimmed(subject.control), version: version.control.value })).text;
      text.control.rows = Math.min(10, Math.max(text.control.rows, text.control.value.split("\n").length));
    } catch (error) {
      fill(problem, notice("bad", error.message));
    }
  });
  const element = h("fieldset", { "aria-label": title, onchange: arrange }, text, h("div.fields", {}, format, subject, version, sample), problem, source);
  function arrange() {
    for (const each of [subject, version]) showField(each, format.control.value === "schema");
    sample.hidden = subject.hidden;
    if (source) source.hidden = subject.hidden;
  }
  arrange();
  element.read = () => {
    const given = { text: text.control.value, format: format.control.value };
    if (name === "key" && !given.text && given.format !== "hex") return null;
    if (given.format === "schema") return { ...given, subject: trimmed(subject.control), version: version.control.value || null };
    if (given.format !== "json") return given;
    try {
      JSON.parse(given.text);
    } catch (error) {
      throw new Problem(422, { detail: `the ${name} is not JSON: ${error.message}` });
    }
    return { text: given.text };
  };
  return element;
}

function headerFields(given) {
  const add = button("Add header", () => addRow().querySelector("input").focus());
  const element = h("fieldset", { "aria-label": "Headers" }, h("div", {}, add));
  function addRow(name = "", value = "") {
    const remove = button("Remove", () => (row.remove(), add.focus()));
    const row = h("div.fields", {}, field("Header", "header", { required: true, value: name }), field("Header value", "header_value", { value }), remove);
    row.read = () => [...row.querySelectorAll("input")].map((input, at) => (at && value === null && !input.value ? null : input.value));
    add.parentElement.before(row);
    return row;
  }
  for (const [name, value] of given) addRow(asText(name), value && asText(value));
  element.read = () => [...element.querySelectorAll(".fields")].map((row) => row.read());
  return element;
}

// A header's field holds one line of text.
export const fitsTheForm = ({ headers }) => headers.flat().every((field) => !field || (isText(field) && !/[\r\n]/.test(asText(field))));

// `like` is a whole message that the form begins with. The promise is true if a message was produced.
export default async function produce(topic, like) {
  const schemas = await Promise.all(["key", "value"].map((name) => newestSchema(`${topic.name}-${name}`)));
  const key = part("Key", "key", topic.name, schemas[0], like && draftOf(like.key));
  const value = part("Value", "value", topic.name, schemas[1], like && draftOf(like.value));
  const headers = headerFields(like?.headers ?? []);
  const tombstone = checkbox("Tombstone", "tombstone", like && !like.value);
  const arrange = () => (value.hidden = value.disabled = tombstone.control.checked);
  tombstone.addEventListener("change", arrange);
  arrange();
  const partition = choice("Partition", "partition", [["", "By key"], ...Array(topic.partitions).keys()], like?.partition);
  // A copy begins in the partition of its original, which is not that of another key.
  let inherited = !!like;
  partition.addEventListener("change", () => (inherited = false));
  key.addEventListener("input", () => inherited && (partition.control.value = ""));
  return ask(`Produce to ${topic.name}`, [key, value, h("div.fields", {}, partition, tombstone), headers], "Produce", async (values) => {
    const message = { key: key.read(), value: values.tombstone ? null : value.read(), headers: headers.read(), partition: values.partition || null };
    const stored = await send("POST", path`/topics/${topic.name}/messages`, message);
    toast(`Stored in partition ${stored.partition} at offset ${stored.offset}.`);
  }, "primary", "wide");
}
