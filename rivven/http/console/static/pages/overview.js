import { get } from "../api.js";
import { chart } from "../chart.js";
import { figures, fill, h, heading, link, notice, section, table } from "../elements.js";
import { UNKNOWN, count, counted, messageCount, percent, size, usedPart } from "../format.js";
import { clusterFigures, health } from "../health.js";
import { view } from "../views.js";

const ROWS = 5;
const perSecond = (written) => (value) => `${written(value < 100 ? value : Math.round(value))}/s`;
const CHARTS = {
  produced_records: ["Messages in", perSecond(count)],
  produced_bytes: ["Bytes in", perSecond(size)],
  fetched_bytes: ["Bytes out", perSecond(size)],
  requests: ["Requests", perSecond(count)],
  connections: ["Connections", count],
  storage: ["Stored", size],
};

// The disks are asked by themselves, because a node that hangs must not hold up the news about it.
function clusterSummary() {
  const fullest = h("span", {}, UNKNOWN);
  return view(async () => {
    get("/disks").then(({ items }) => fill(fullest, items.length ? percent(Math.max(...items.map(usedPart))) : UNKNOWN), () => fill(fullest, UNKNOWN));
    return figures({ ...clusterFigures(await get("/v1/cluster")), "Fullest disk": fullest });
  });
}

function lastHour(page) {
  const charts = Object.entries(CHARTS).map(([name, [title, written]]) => [name, chart(title, written)]);
  const grid = h("div.charts", { hidden: true }, charts.map(([, element]) => element));
  const remarks = view(async () => {
    const answer = await get("/history");
    for (const [name, element] of charts) element.draw(answer.charts[name], answer.from_ms, answer.step_ms);
    grid.hidden = false;
    return answer.silent.length > 0 && notice("warn", `The charts lack the figures of node ${answer.silent.join(", ")}.`);
  });
  page.every(10, remarks.reload);
  return section("The last hour", remarks, grid);
}

function largestTopics(sized) {
  return view(async () => {
    const { items, total } = await get("/topics", { sort: sized ? "bytes" : "messages", limit: ROWS });
    return [
      table([
        ["Topic", ({ name }) => link(name, "topic", { name })],
        ["Messages", messageCount, "number"],
        sized && ["Size", ({ bytes }) => size(bytes), "number"],
      ], items, "No topics to show."),
      h("div", {}, link(total > ROWS ? `All ${counted(total, "topic")}` : "All topics", "topics")),
    ];
  });
}

function laggingGroups() {
  return view(async () => {
    const { items, total } = await get("/groups", { sort: "lag", limit: ROWS });
    return [
      table([["Group", ({ name }) => link(name, "group", { name })], ["Lag", ({ lag }) => count(lag), "number"]], items, "No groups to show."),
      h("div", {}, link(total > ROWS ? `All ${counted(total, "group")}` : "All groups", "groups")),
    ];
  });
}

export default function overview(page) {
  const { namespace, may } = page.me;
  const describes = may.includes("DESCRIBE");
  const findings = describes && health(page);
  const summary = describes && !namespace && clusterSummary();
  if (summary) page.every(10, summary.reload);
  const about = namespace ? `The namespace ${namespace}, on all nodes.` : "The whole cluster.";
  return [
    heading("Overview", describes ? about : "What you may see. Health and charts need Describe on the cluster.", findings && findings.runAll),
    findings,
    summary,
    describes && lastHour(page),
    h("div.halves", {}, section("Largest topics", largestTopics(describes)), section("Groups with the most lag", laggingGroups())),
  ];
}
