// The cluster's health, as the overview and the page of brokers show it. Only the broker judges: see GET /v1/findings.

import { get } from "./api.js";
import { badge, button, code, detail, h, muted, notice } from "./elements.js";
import { count, time } from "./format.js";
import { view } from "./views.js";

const REFRESH_SECONDS = 10;
// So that many findings of one code hide neither the others nor the rest of the page.
const SHOWN_PER_CODE = 3;
const TONES = { error: "bad", warning: "warn", unknown: "warn", note: "quiet" };

export const clusterFigures = ({ nodes, clustered, bears_losses, partitions, under_replicated }) => ({
  "Nodes up": `${nodes.filter((node) => node.state === "up").length} of ${nodes.length}`,
  ...(clustered && bears_losses != null && { "Failures tolerated": count(bears_losses) }),
  Partitions: count(partitions),
  "Under-replicated": count(under_replicated.count),
});

async function ask(query) {
  const { healthy, findings } = await get("/v1/findings", query);
  return { healthy, findings: findings.filter(({ severity }) => severity !== "ok") };
}

// The text is left out, because its figures change from one run to the next.
const identity = (finding) => JSON.stringify([finding.code, finding.subject, finding.nodes]);

function without(findings, others) {
  const known = new Set(others.map(identity));
  return findings.filter((finding) => !known.has(identity(finding)));
}

function firstOfEachCode(findings) {
  const counts = new Map();
  return findings.filter((finding) => {
    const before = counts.get(finding.code) ?? 0;
    counts.set(finding.code, before + 1);
    return before < SHOWN_PER_CODE;
  });
}

function findingNotice({ code: name, severity, subject, nodes, text, remedy }) {
  const where = nodes.length > 0 && muted(` on ${nodes.length > 1 ? "nodes" : "node"} ${nodes.join(", ")}`);
  return notice(TONES[severity],
    h("p", {}, badge(severity), " ", code(name), where),
    h("p", {}, subject && [h("strong", {}, subject), ": "], text),
    remedy && h("p", {}, muted("Next: "), remedy));
}

const verdict = (word, tone, remark) => h(`div.card.verdict.${tone}`, {}, h("strong", {}, word), detail(remark));

// A view of its own, because the checks wait for a node that hangs. Its `runAll` is the button for the costly checks.
// No refresh repeats those, so what only they have found stays until they run again.
export function health(page) {
  let requested = [];
  let requestedAt = null;
  let isExpanded = false;

  const expand = () => {
    isExpanded = true;
    return element.reload();
  };

  function notices(findings) {
    const shown = isExpanded ? findings : firstOfEachCode(findings);
    const hidden = findings.length - shown.length;
    return [shown.map(findingNotice), hidden > 0 && h("div", {}, button(`Show ${count(hidden)} more`, expand))];
  }

  const element = view(async () => {
    const { healthy, findings } = await ask();
    requested = without(requested, findings);
    const isHealthy = healthy && !requested.some(({ unhealthy }) => unhealthy);
    const remark = requestedAt ? `The costly checks last ran at ${time(requestedAt)}.` : "The costly checks run only on request.";
    return [
      isHealthy ? verdict("Healthy", "good", remark) : verdict("Degraded", "bad", remark),
      notices(findings),
      requested.length > 0 && [h("h3", {}, "Found by the costly checks"), notices(requested)],
    ];
  }, verdict("Checking…", ""));

  element.classList.add("health");
  element.runAll = button("Run all checks", async () => {
    requested = (await ask({ thorough: true })).findings;
    requestedAt = Date.now();
    await element.reload();
  });
  page.every(REFRESH_SECONDS, element.reload);
  return element;
}
