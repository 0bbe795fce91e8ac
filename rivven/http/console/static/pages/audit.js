import { get } from "../api.js";
import { badge, button, code, detail, fill, h, heading, notice, table } from "../elements.js";
import { counted, time } from "../format.js";
import { choice, field, filters, nodeChoice, searchField, show } from "../forms.js";
import { list, view } from "../views.js";
import { whyLink } from "./denials.js";
import { principalOf } from "./rights.js";

// The type of every change has an underscore, as in topic_create.
const TYPES = [["", "All"], ["*_*", "Changes"], ["authentication", "Logins"], ["authorization", "Decisions"], ["session", "Ends of sessions"]];
const TONES = { success: "good", allowed: "good", denied: "bad", failure: "bad", intent: "" };

async function verification(node) {
  const report = await get("/audit/verification", { node });
  if (report.findings.length) {
    const columns = [["Finding", (found) => found.reason], ["File", (found) => code(found.file)], ["Line", (found) => found.line || "", "number"]];
    return [notice("bad", h("strong", {}, `The trail of node ${node} is not intact.`)), table(columns, report.findings)];
  }
  return [
    notice("good",
      h("strong", {}, report.whole ? `The trail of node ${node} is intact.` : `The newest files of node ${node} are intact.`),
      ` Checked: ${counted(report.lines, "line")} and ${counted(report.checkpoints, "signed checkpoint")} in ${counted(report.files, "file")}.`,
      !report.whole && [" Check the older ones with ", code("rivven audit verify"), "."],
      detail(["Head: ", code(report.head)])),
    report.dropped_events > 0 && notice("warn", `The trail says that it dropped ${counted(report.dropped_events, "event")}.`),
  ];
}

function open(event) {
  const denied = event.event_type === "authorization" && event.result === "denied";
  show(`Event ${event.sequence}`, h("pre", { tabindex: 0 }, JSON.stringify(event, null, 2)), denied && whyLink(event));
}

export default function audit(page) {
  const { query, me } = page;
  const verdict = h("div", {});
  function load(part) {
    const { node = me.node, text, event_type, result, principal, until } = query;
    return get("/audit", { ...part, node, text, event_type, result, principal: principalOf(principal), until: until && new Date(until).toJSON() });
  }
  const rows = list(load, [
    ["Time", (event) => button(time(event.timestamp), () => open(event), "link.row"), "short"],
    ["Who", (event) => event.principal],
    ["Event", (event) => event.event_type, "short"],
    ["Action", (event) => event.action, "short"],
    ["Resource", (event) => code(event.resource)],
    ["Result", (event) => badge(event.result, Object.hasOwn(TONES, event.result) ? TONES[event.result] : "warn"), "short"],
  ], "No events match.");
  const verify = () => fill(verdict, view(() => verification(query.node ?? me.node)));
  return [
    heading("Audit trail", "Who did what, and who was refused. The lines are chained and signed.", button("Verify", verify, "primary")),
    verdict,
    filters(page, rows, nodeChoice(page), searchField(page, "Any text"),
      field("Who", "principal", { value: query.principal, placeholder: "user:alice" }),
      choice("Events", "event_type", TYPES, query.event_type),
      choice("Result", "result", [["", "All"], ...Object.keys(TONES)], query.result),
      field("Before", "until", { type: "datetime-local", value: query.until })),
    rows,
  ];
}
