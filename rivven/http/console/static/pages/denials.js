import { fromNodes, get } from "../api.js";
import { badge, button, code, copyable, detail, h, heading, link, section, silentNodes, when } from "../elements.js";
import { lines } from "../format.js";
import { actionChoice, field, form, submit, valuesOf } from "../forms.js";
import { list, view } from "../views.js";
import { addRule } from "./acls.js";
import { principalOf } from "./rights.js";

const DENIALS_SHOWN = 20;

// A client looks a name up before it uses it. So the broker denies DESCRIBE, and never learns which of these was meant.
const AIMS = new Map([["topic", ["produce", "consume"]], ["group", ["consume"]], ["transactional-id", ["produce"]]]);

// A link that asks the question of an audit event again. In capitals, an action is exactly one operation.
export function whyLink({ principal, action, resource, client_ip, listener, mechanism, details }) {
  if (details?.scope && details.engine === "scope") return link("Token's scope", "tokens");
  const operation = ["produce", "consume", "join"].includes(action) ? action : action.toUpperCase().replaceAll("-", "_");
  const circumstances = { address: client_ip, listener, mechanism, client_id: details?.client_id, groups: details?.groups?.join("\n") };
  return link("Why?", "denials", { principal, action: operation, resource, ...circumstances });
}

function account(page, answer, operation, reload) {
  const { principal, resource } = answer;
  const rule = (engine, text) => h("p", {}, badge(engine), " ", code(text));
  const apply = async (host) => (await addRule({ principal, resource, action: operation.operation, pattern: "literal", host })) && reload();
  const remedy = ({ kind, text, command, host }, index) => [
    h("div.pager", {}, h("p", {}, `${index ? "Or use" : "Use"} ${text}.`), kind === "acl" && page.mayAlter && button("Add this ACL", () => apply(host), "primary")),
    copyable(command),
  ];
  const byRule = operation.denials.some(({ engine }) => engine === "acl") && page.me.may.includes("DESCRIBE");
  const [verdict, tone, may] = operation.allowed ? ["Allowed", "good", "may"] : ["Denied", "bad", "may not"];
  return h("section.card", {},
    h("h2", {}, badge(verdict, tone), ` ${principal} ${may} ${operation.operation} on ${resource}`),
    answer.disabled === true && h("p", {}, badge("Disabled", "bad"), ` ${principal} is disabled, and can do nothing until enabled.`),
    operation.allowed && rule(operation.decided_by, operation.rule || operation.reason),
    operation.denials.map((denial) => rule(denial.engine, denial.rule || denial.reason)),
    !operation.allowed && !operation.denials.length && h("p", {}, "No ACL, role or policy allows it."),
    operation.note !== "" && h("p", {}, operation.note),
    operation.denials.length + operation.remedies.length > 0 && !operation.allowed && h("h3", {}, "How to fix it"),
    operation.denials.length > 0 && !operation.allowed && h("p", {},
      "Remove or narrow what is named above. No grant overrides a denial. ", byRule && link("Show the ACLs that deny", "acls", { text: "deny" })),
    operation.remedies.map(remedy));
}

function recent({ nodes }) {
  async function load() {
    const { answers, silent } = await fromNodes(nodes, "/audit", { result: "denied", event_type: "authorization", limit: 100 });
    const events = answers.flatMap((answer) => answer.items).sort((a, b) => b.timestamp.localeCompare(a.timestamp));
    const same = (a, b) => ["principal", "action", "resource"].every((name) => a[name] === b[name]);
    const different = events.filter((event, index) => events.findIndex((other) => same(event, other)) === index);
    return { items: different.slice(0, DENIALS_SHOWN), above: silentNodes(silent) };
  }
  return list(load, [
    ["Who", (event) => [event.principal, detail(event.client_ip)]],
    ["Action", (event) => event.action, "short"],
    ["Resource", (event) => code(event.resource)],
    ["Reason", (event) => event.details?.rule || event.reason],
    ["Last", (event) => when(Date.parse(event.timestamp)), "short"],
    ["Explanation", whyLink, "buttons"],
  ], "Nothing was denied lately.");
}

export default function denials(page) {
  const { query, me } = page;
  const seesOthers = me.may.includes("DESCRIBE");
  const explain = (values) => {
    page.remember(values);
    return explanation.reload();
  };
  const more = { address: "Address", listener: "Listener", mechanism: "Mechanism", client_id: "Client id" };
  const given = [...Object.keys(more), "groups"].map((name) => query[name]).filter(Boolean);
  const question = form("toolbar", explain,
    seesOthers && field("Who", "principal", { value: query.principal, placeholder: me.principal }),
    actionChoice(query.action),
    field("Resource", "resource", { type: "search", required: true, value: query.resource, placeholder: "topic:orders" }),
    submit("Explain"),
    h("details", {}, h("summary", {}, given.length ? "Circumstances of the request (set)" : "Circumstances of the request"),
      h("div.toolbar", {},
        Object.entries(more).map(([name, label]) => field(label, name, { value: query[name] })),
        seesOthers && field("Groups", "groups", { rows: 1, value: query.groups }))));
  const explanation = view(async () => {
    const { principal, groups = "", ...values } = valuesOf(question);
    if (!values.resource) return null;
    const ask = (action) => get("/v1/authz/explain", { ...values, action, principal: principalOf(principal), groups: lines(groups) });
    const cards = (answer) => answer.operations.map((operation) => account(page, answer, operation, explanation.reload));
    const answer = await ask(values.action);
    const aims = values.action === "DESCRIBE" && !answer.allowed && AIMS.get(answer.resource.split(":")[0]);
    if (!aims || answer.operations[0].denials.length) return cards(answer);
    return [
      h("p", {}, "A client asks for DESCRIBE first, whatever it wants to do. Allow what it wants to do: that includes DESCRIBE."),
      ...(await Promise.all(aims.map(ask))).map((aim) => section(`To ${aim.action}`, cards(aim))),
      section("Only to see it", cards(answer)),
    ];
  });
  return [
    heading("Why denied?", "What decides a request today, and what would allow it."),
    question,
    explanation,
    seesOthers && !me.namespace && section("Recent denials", recent(me)),
  ];
}
