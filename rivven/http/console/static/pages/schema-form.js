// The form that checks a schema against a subject, and registers it.

import { lookUp, send } from "../api.js";
import { button, fill, h, notice, toast } from "../elements.js";
import { ask, choice, field, trimmed, valuesOf } from "../forms.js";
import { indented } from "../payload.js";

const TYPES = [["AVRO", "Avro"], ["PROTOBUF", "Protobuf"], ["JSON", "JSON Schema"]];

// The registry words its reasons for programs, as {errorType:'…', description:'…'}.
function readable(message) {
  if (message.startsWith("{oldSchema:")) return null;
  return message
    .replace(/^\{errorType:.*?description:(['"])(.*?)\1(?:, additionalInfo:.*)?\}$/s, "$2")
    .replace(/^\{oldSchemaVersion: (\d+)\}$/, "It was compared with version $1.")
    .replace(/^\{compatibility: '(\w+)'\}$/, "The subject's compatibility is $1.");
}

const sentence = (text) => h("p", {}, `${text[0].toUpperCase()}${text.slice(1)}.`);

function verdictOf(name, { is_compatible: fits, messages, versions, unchecked, warnings }) {
  if (!fits) return notice("bad", h("strong", {}, "This schema cannot be registered."), messages.map(readable).map((text) => text && h("p", {}, text)));
  if (warnings) return notice("warn", h("strong", {}, "This schema changes what masked readers get."), warnings.map(sentence));
  if (!versions) return notice("warn", `The schema is valid. ${name} has no version to compare it with, so it would be the first.`);
  return unchecked ? notice("warn", `The schema is valid. It was not compared, because the compatibility of ${name} is NONE.`)
    : notice("good", `The schema is compatible with ${name}.`);
}

function referenceFields(given) {
  const add = button("Add reference", () => addRow({}).querySelector("input").focus());
  const element = h("fieldset", { "aria-label": "References" }, h("div", {}, add));
  function addRow({ name, subject, version }) {
    const inputs = [
      field("Reference", "reference", { required: true, value: name }),
      field("Its subject", "reference_subject", { required: true, value: subject }),
      field("Its version", "reference_version", { type: "number", min: 1, placeholder: "Newest", value: version }),
    ];
    const row = h("div.fields", {}, inputs, button("Remove", () => (row.remove(), add.focus())));
    row.read = () => ({ name: trimmed(inputs[0].control), subject: trimmed(inputs[1].control), version: inputs[2].control.value || -1 });
    add.parentElement.before(row);
    return row;
  }
  given.forEach(addRow);
  element.read = () => [...element.querySelectorAll(".fields")].map((row) => row.read());
  return element;
}

// It begins with the given subject and schema. The promise has the subject and version that were registered.
export default function schemaForm({ name, type, text = "", references = [] }, mayRegister) {
  const source = field("Schema", "text", { rows: 11, required: true });
  source.control.value = type === "PROTOBUF" ? text : indented(text);
  const [needed, verdict] = [referenceFields(references), h("div.problem", {})];
  const draftOf = ({ name, type, text }) => ({ name, type, text, references: needed.read() });
  const tell = (content) => fill(verdict, content).scrollIntoView({ block: "nearest" });

  let warned = null;

  async function check(values) {
    fill(verdict.closest("form").lastElementChild); // The refusal of an earlier draft.
    tell(await lookUp("/subject/check", draftOf(values)).then((answer) => verdictOf(values.name, answer), (error) => notice("bad", error.message)));
    return false;
  }

  async function register(values) {
    // The first click shows what the schema does to masks, and the second one registers it.
    const draft = JSON.stringify(draftOf(values));
    const preview = draft === warned ? {} : await lookUp("/subject/check", draftOf(values)).catch(() => ({}));
    if (preview.warnings) {
      warned = draft;
      tell([verdictOf(values.name, preview), preview.is_compatible && h("p", {}, "Choose Register again to go on.")]);
      return false;
    }
    fill(verdict);
    const made = await send("POST", "/subject/versions", draftOf(values)).catch((error) => (error.status === 409 ? check(values) : Promise.reject(error)));
    if (made) toast(made.known ? `This is version ${made.version} of ${made.name} already.` : `Registered version ${made.version} of ${made.name}.`);
    return made;
  }

  const subject = field("Subject", "name", { required: true, placeholder: "orders-value", value: name });
  const content = [h("fieldset", { oninput: () => fill(verdict) }, h("div.fields", {}, subject, choice("Type", "type", TYPES, type)), source, needed), verdict];
  if (!mayRegister) return ask("Check a schema", content, "Check", check, "primary", "wide");
  const checking = button("Check", () => checking.form.reportValidity() && check(valuesOf(checking.form)));
  return ask("Register a schema", content, "Register", register, "primary", "wide", checking);
}
