import { get } from "../api.js";
import { badge, button, code, detail, fill, h, heading, notice, silentNodes, table } from "../elements.js";
import { counted, time } from "../format.js";
import { choice, field, filters, searchField, show } from "../forms.js";
import { list, view } from "../views.js";
import { whyLink } from "./denials.js";
import { principalOf } from "./rights.js";

// The type of every change has an underscore, as in topic_create.
const TYPES = [["", "Changes and denials"], ["*", "All"], ["*_*", "Changes"], ["authentication", "Authentication"], ["authorization", "Authorization"], ["session", "Closed sessions"]];
const TONES = { success: "good", allowed: "good", denied: "bad", failure: "bad", intent: "" };
const FINDINGS_MAX = 100; // The broker reports no more.

async function verification(node, ofTenant) {
  const report = await get("/audit/verification", { node });
  const [trail, newest] = ofTenant ? ["The tenant's trail", "The newest lines"] : [`The trail of node ${node}`, `The newest files of node ${node}`];
  if (report.findings.length) {
    const columns = [["Finding", (found) => found.reason], ["File", (found) => code(found.file)], ["Line", (found) => found.line || "", "number"]];
    const cut = report.findings.length >= FINDINGS_MAX && ` Only the first ${FINDINGS_MAX} findings are listed.`;
    return [notice("bad", h("strong", {}, `${trail} is not intact.`), cut), table(columns, report.findings)];
  }
  return [
    notice("good",
      h("strong", {}, report.whole ? `${trail} is intact.` : `${newest} are intact.`),
      ` Checked: ${counted(report.lines, "line")} and ${counted(report.checkpoints, "signed checkpoint")} in ${counted(report.files, ofTenant ? "chain" : "file")}.`,
      !report.whole && [" Check the older ones with ", code("rivven audit verify"), "."],
      detail(["Head: ", code(report.head)])),
    report.removed && notice("good", `Removed: ${report.removed}.`),
    report.dropped_events > 0 && notice("warn", `The trail says that it dropped ${counted(report.dropped_events, "event")}.`),
  ];
}

// Every node has a chain of its own. One that does not answer is named, and does not hide the others.
function verifications(nodes, ofTenant) {
  const missing = (node) => (error) => (nodes.length > 1 ? notice("warn", `The trail of node ${node} was not checked. ${error.message}`) : Promise.reject(error));
  return Promise.all(nodes.map((node) => verification(node, ofTenant).catch(missing(node))));
}

// No node can be asked for the trail of a removed node or a replaced disk.
async function formerTrails({ node, until }) {
  const { items } = await get("/v1/audit/trails").catch(() => ({ items: [] }));
  const before = until ? new Date(until).toJSON() : "9999";
  return items
    .filter((trail) => trail.state !== "member" && trail.since < before && (!node || String(trail.node) === String(node)))
    .map((trail) => notice("warn",
      `The trail of node ${trail.node} is missing until ${time(trail.until)}: ${trail.state === "removed" ? "the node was removed" : "its disk was replaced"}. `,
      trail.saved_in ? ["It was saved in ", code(trail.saved_in), "."] : "It was not saved."));
}

// One page of the trails, the newest first. `places` has for each node its cursor and the events not yet shown.
async function merged(places, limit, conditions) {
  const more = async ({ node, rest, after }) => {
    if (after === null || rest.length >= limit) return { node, rest: [...rest], after };
    const { items, next } = await get("/audit", { ...conditions, node, after, limit });
    return { node, rest: [...rest, ...items.map((event) => ({ event, node }))], after: next };
  };
  const results = await Promise.allSettled(places.map(more));
  const trails = results.flatMap((result) => result.value ?? []);
  if (!trails.length) throw results[0].reason;
  const items = [];
  const unfinished = () => trails.filter(({ rest, after }) => rest.length || after !== null);
  // A trail that has to be searched further may hold the next event.
  for (let left = unfinished(); items.length < limit && left.length && left.every(({ rest }) => rest.length); left = unfinished()) {
    items.push(left.reduce((one, other) => (other.rest[0].event.timestamp > one.rest[0].event.timestamp ? other : one)).rest.shift());
  }
  const silent = places.filter((_, index) => results[index].reason);
  return { items, next: unfinished().length ? [...unfinished(), ...silent] : null, above: silentNodes(silent.map(({ node }) => node)) };
}

// A role's grant has the same type, action and resource as its creation.
function membersOf({ details }) {
  const { given_to: given, taken_from: taken } = details ?? {};
  return [given && detail(`grant to ${given.join(", ")}`), taken && detail(`revoke from ${taken}`)];
}

function open(event) {
  const denied = event.event_type === "authorization" && event.result === "denied";
  show(`Event ${event.sequence}`, h("pre", { tabindex: 0 }, JSON.stringify(event, null, 2)), denied && whyLink(event));
}

export default function audit(page) {
  const { query, me } = page;
  const ofTenant = Boolean(me.may_in_tenant);
  const verdict = h("div", {});
  const former = (asked) => (ofTenant ? [] : formerTrails(asked));
  async function chosen() {
    if (ofTenant) return [me.node]; // Any node has the lines of all.
    if (query.node) return [query.node];
    const { nodes } = await get("/v1/cluster");
    return nodes.filter((node) => node.version && node.state !== "replaced").map((node) => node.id);
  }
  async function load({ after, limit }) {
    const { text, event_type, result, principal, until } = query;
    const places = after ?? (await chosen()).map((node) => ({ node, rest: [] }));
    const found = await merged(places, limit, { text, event_type, notable: !event_type, result, principal: principalOf(principal), until: until && new Date(until).toJSON() });
    return { ...found, above: [found.above, await former(query)] };
  }
  const rows = list(load, [
    ["Time", ({ event }) => button(time(event.timestamp), () => open(event), "link.row"), "short"],
    me.nodes.length > 1 && ["Node", ({ event, node }) => event.node ?? node, "short"],
    ["Principal", ({ event }) => [event.principal, event.details?.operator && " (operator)"].filter(Boolean).join("")],
    ofTenant && ["Namespace", ({ event }) => event.namespace, "short"],
    ["Event", ({ event }) => event.event_type, "short"],
    ["Action", ({ event }) => event.action, "short"],
    ["Resource", ({ event }) => [code(event.resource), membersOf(event)]],
    ["Result", ({ event }) => badge(event.result, Object.hasOwn(TONES, event.result) ? TONES[event.result] : "warn"), "short"],
  ], "No events match. Under Events, All shows more.");
  const verify = () => fill(verdict, view(async () => [await verifications(await chosen(), ofTenant), await former({ node: query.node })]));
  return [
    heading("Audit trail", "Who did what, and who was denied. The lines are chained and signed.", button("Verify", verify, "primary")),
    verdict,
    filters(page, rows, !ofTenant && me.nodes.length > 1 && choice("Node", "node", [["", "All"], ...me.nodes], query.node),
      searchField(page, "Any text"),
      field("Principal", "principal", { value: query.principal, placeholder: "user:alice" }),
      choice("Events", "event_type", TYPES, query.event_type),
      choice("Result", "result", [["", "All"], ...Object.keys(TONES)], query.result),
      field("Before", "until", { type: "datetime-local", value: query.until })),
    rows,
  ];
}
