// The data rules of a topic, and what its masks hide.

import { get, nullOn, path } from "../api.js";
import { badge, code, detail, h, link, muted, notice, table } from "../elements.js";
import { count } from "../format.js";
import { masksOf, onRead, spelledPath } from "../masked.js";
import { spelled } from "./rules.js";

const IMPORTED = "This topic is imported. All readers here get it under the exporter's rules, which only the exporter sees. This namespace's masks on read apply after those.";

// Null without the right. The console does not ask then, because that would leave a denial in the audit trail.
export const loadRules = async (page, { name }) => (page.me.may.includes("DESCRIBE") ? get(path`/topics/${name}/rules`).catch(nullOn(403)) : null);

// What masks hide: their fields, and what no list of fields can say.
function hidden(masks, most) {
  const paths = [...new Set(masks.flatMap(({ fields }) => fields.map(spelledPath)))];
  const others = new Set(masks.flatMap(({ config }) => [
    ...(config.patterns ?? []).map(({ name }) => `${name} in any text`),
    config.except && "any new field",
    config.key !== "clear" && "the key",
    config.headers?.length ? "most headers" : "all headers",
  ]));
  const rest = [paths.length > most && `${count(paths.length - most)} more fields`, ...others].filter(Boolean);
  return [paths.slice(0, most).map((text) => [h("mark", {}, code(text)), ", "]), rest.join(", ")];
}

const imported = (rules) => rules.imported && notice("", IMPORTED);
const unlisted = (rules) => rules?.problem && notice("warn", `The masked fields cannot be listed: ${rules.problem}.`);

// One line about the masks on read. A reader who may not see the rules learns only whether it is masked.
export async function maskSummary(topic, rules) {
  if (!rules) return topic.may.includes("READ") && (await get(path`/v1/topics/${topic.name}/masks`)).on_read && notice("", "Masks on this topic may hide data from you.");
  const masks = masksOf(rules);
  const part = (title, some) => some.length > 0 && [h("strong", {}, title), " ", hidden(some, 8), ". "];
  if (!masks.length) return imported(rules);
  return [imported(rules), unlisted(rules), notice("",
    part("Masked for others:", masks.filter((rule) => !rule.masks_caller)),
    part("Masked for you too:", masks.filter((rule) => rule.masks_caller)),
    link("See the rules", "topic", { name: topic.name, tab: "rules" }))];
}

function audience(rule) {
  if (!onRead(rule)) return "Every write";
  return ["Readers without ", code(`rule:${rule.name}:unmask`), detail(rule.masks_caller ? "You are one of them." : "You may unmask it.")];
}

export default function topicRules(rules) {
  if (rules.imported && !rules.items.length) return imported(rules);
  return [imported(rules), unlisted(rules), table([
    ["Rule", ({ name }) => name],
    ["Type", ({ type }) => badge(type, "accent"), "short"],
    ["Applies to", audience],
    ["Masks", (rule) => rule.type === "MaskField" && [hidden([rule], 100), !rule.fields.length && !rules.problem && detail("No known field matches.")]],
    ["Settings", (rule) => (spelled(rule).length ? spelled(rule).map((line) => h("div", {}, code(line))) : muted("the defaults"))],
  ], rules.items, "No data rule covers this topic.")];
}
