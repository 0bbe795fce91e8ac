// The newest schemas of a topic's values and keys.

import { badge, button, h, link, muted } from "../elements.js";
import { newestSchema, schemaText } from "./produce.js";
import schemaForm from "./schema-form.js";

export default async function topicSchema(topic, changing) {
  const mayRegister = topic.may.includes("WRITE") && !topic.internal;
  return h("div.halves", {}, await Promise.all(["Value", "Key"].map(async (title) => {
    const name = `${topic.name}-${title.toLowerCase()}`;
    const schema = await newestSchema(name);
    const about = schema
      ? [link(`${name}, version ${schema.version}`, "subject", { name }), badge(schema.type)]
      : muted(`The subject ${name} has no schema.`);
    const verb = !mayRegister ? "Check a schema" : schema ? "New version" : "Register a schema";
    return h("section", {},
      h("div.pager", {}, h("div.actions", {}, h("h2", {}, title), about),
        (schema || mayRegister) && button(verb, changing(() => schemaForm(schema || { name }, mayRegister)))),
      schema && schemaText(schema));
  })));
}
