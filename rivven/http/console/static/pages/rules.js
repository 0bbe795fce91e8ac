import { get, nullOn } from "../api.js";
import { difference } from "../difference.js";
import { badge, badges, button, code, detail, h, heading, muted, section, when } from "../elements.js";
import { count } from "../format.js";
import { show } from "../forms.js";
import { list, slice } from "../views.js";

export const spelled = ({ config }) => Object.entries(config).map(([name, value]) => `${name}: ${JSON.stringify(value)}`);
const linesOf = (rule) => [`${rule.name}: ${rule.type}`, ...[`topics: ${JSON.stringify(rule.topics)}`, ...spelled(rule)].map((line) => `  ${line}`)];
const textOf = (answer) => (answer?.rules ?? []).flatMap(linesOf).join("\n");

// The revision before the oldest one that is kept is not there any more.
async function showChanges({ revision }) {
  const before = revision > 1 ? await get("/v1/rules", { revision: revision - 1 }).catch(nullOn(404)) : null;
  show(`Revision ${revision}`, difference(textOf(before), textOf(await get("/v1/rules", { revision }))));
}

function changed({ added, changed, removed, restores }) {
  return [
    added.map((name) => badge(`added ${name}`, "good")),
    changed.map((name) => badge(`changed ${name}`, "warn")),
    removed.map((name) => badge(`removed ${name}`, "bad")),
    restores && detail(`A rollback to revision ${restores}`),
  ];
}

async function revisions(after) {
  const { items, next } = await get("/v1/rules/revisions", { after, limit: 1000 });
  return [...(next ? await revisions(next) : []), ...items.reverse()];
}

export default async function rules() {
  const [{ rules, revision }, history] = await Promise.all([get("/v1/rules"), revisions()]);
  const inForce = list(async (part) => slice(rules, part), [
    ["Rule", ({ name }) => name],
    ["Type", ({ type }) => badge(type, "accent"), "short"],
    ["Topics", ({ topics }) => badges(topics)],
    ["Settings", (rule) => (spelled(rule).length ? spelled(rule).map((line) => h("div", {}, code(line))) : muted("the defaults"))],
  ], "No rules. Apply some with rivven rules apply -f rules.yaml.");
  const earlier = list(async (part) => slice(history, part), [
    ["Revision", (row) => [button(row.revision, () => showChanges(row), "link.row"), row.revision === revision && [" ", badge("current", "accent")]], "short"],
    ["Changed", (row) => when(row.at_ms), "short"],
    ["By", (row) => row.principal],
    ["Rules", (row) => count(row.rules), "number"],
    ["Changes", changed],
  ], "Nothing has been changed yet.");
  return [
    heading("Data rules", "What is checked and masked in records. Open a revision to see what it has changed."),
    inForce,
    section("History", earlier),
  ];
}
