// What the overview and the page of brokers both say about the cluster.

import { get } from "./api.js";
import { notice } from "./elements.js";
import { count } from "./format.js";
import { view } from "./views.js";

const DISK_WARNING = 0.85;

export const usedPart = ({ total, free }) => (total > 0 ? 1 - free / total : 0);
export const percent = (part) => `${Math.round(part * 100)}%`;
export const diskLimits = { high: DISK_WARNING, low: DISK_WARNING, optimum: 0 };

export const healthFigures = ({ whole, nodes, clustered, bears_losses, partitions, under_replicated, shared_addresses = [] }) => ({
  Health: whole && shared_addresses.length === 0 ? "Healthy" : "Degraded",
  "Nodes up": `${nodes.filter((node) => node.state === "up").length} of ${nodes.length}`,
  ...(clustered && bears_losses != null && { "Losses it bears": count(bears_losses) }),
  Partitions: count(partitions),
  "Under-replicated": count(under_replicated.count),
});

const sharedAddress = ({ address, nodes }) => notice(
  "bad",
  `Nodes ${nodes.join(", ")} advertise the same address, ${address}, so clients cannot reach the node that they need. `,
  "Give each its own host or port in listeners[].advertised, and restart it.",
);

function restartTrouble({ id, verdict }, { reason, hint, unreachable }) {
  if (unreachable) return notice("warn", `Do not restart node ${id} while a provider is unreachable: ${reason}. Next: ${hint}.`);
  if (verdict === "would_fail") return notice("bad", `Do not restart node ${id}. It would not start again: ${reason}. Next: ${hint}.`);
  return notice("warn", `It is unknown whether node ${id} would start again: ${reason}.`);
}

// This is asked by itself, because a node that hangs must not hold up the other news.
export const restartTroubles = () => view(async () => {
  const { nodes } = await get("/v1/cluster/restart-check", { check: "latest" });
  return nodes.map((node) => node.problems.map((problem) => restartTrouble(node, problem)));
}, null);

export function troubles(cluster) {
  const affected = (tone, title, { count, names }) => count > 0 && notice(tone, `${title}: ${names.slice(0, 8).join(", ")}`, count > 8 && " and more");
  const absent = cluster.nodes.filter(({ state, disk }) => (state === "down" || state === "silent") && disk !== "hanging").map(({ id }) => id);
  return [
    !cluster.quorum && notice("bad", `There is no quorum at node ${cluster.node_id}. Nothing can be changed here, and this page may be outdated. Try another node.`),
    absent.length > 0 && notice("bad", `Not up: node ${absent.join(", ")}.`),
    cluster.nodes.filter((node) => node.disk_full).map((node) => notice("bad", `The disk of node ${node.id} is full. It takes no records.`)),
    cluster.nodes.filter(({ disk }) => disk === "hanging").map(({ id }) => notice("bad", `The disk of node ${id} hangs.`)),
    cluster.nodes.filter(({ disk }) => disk === "slow").map(({ id, sync_ms }) => notice("warn", `The disk of node ${id} is slow. A sync takes ${count(sync_ms)} ms.`)),
    (cluster.shared_addresses ?? []).map(sharedAddress),
    affected("bad", "Without a leader", cluster.offline),
    affected("warn", "Under-replicated", cluster.under_replicated),
    affected("warn", "Moves that wait for a node", cluster.stalled),
    affected("", "Topics that bear fewer losses than the cluster", cluster.bear_fewer),
    affected("", "Moving", cluster.moving),
    cluster.balance?.state === "blocked" && notice("warn", `Automatic balancing is blocked: ${cluster.balance.reason}`),
  ];
}
