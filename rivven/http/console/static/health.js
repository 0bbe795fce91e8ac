// What the overview and the page of brokers both say about the cluster.

import { get } from "./api.js";
import { notice } from "./elements.js";
import { count } from "./format.js";
import { failure, view } from "./views.js";

const DISK_WARNING = 0.85;

export const usedPart = ({ total, free }) => (total > 0 ? 1 - free / total : 0);
export const percent = (part) => `${Math.round(part * 100)}%`;
export const diskLimits = { high: DISK_WARNING, low: DISK_WARNING, optimum: 0 };

// With two racks, no placement tolerates the loss of either.
const isMisplaced = ({ nodes, weak_racks }) => weak_racks.length > 0 && new Set(nodes.filter(({ rack, draining }) => rack && !draining).map(({ rack }) => rack)).size >= 3;

const isSound = (cluster) => cluster.whole && cluster.shared_addresses.length === 0 && !isMisplaced(cluster);

// The figures and the troubles of the cluster. One that seems sound is healthy only once all nodes have said that
// they run their configuration and would start again. A node that hangs must not hold up the other news.
export async function clusterHealth(cluster) {
  const asked = Promise.all([get("/v1/cluster/config-check"), get("/v1/cluster/restart-check", { check: "latest" })]).then(
    ([{ problems }, { nodes }]) => [...nodes.flatMap((node) => node.problems.map((each) => restartTrouble(node, each))), ...problems.map(configTrouble)],
    (error) => [failure(error)],
  );
  const ofNodes = isSound(cluster) ? await asked : null;
  return {
    figures: healthFigures(cluster, ofNodes?.length === 0),
    troubles: [troubles(cluster), ofNodes ?? view(() => asked, null)],
  };
}

const healthFigures = ({ nodes, clustered, bears_losses, partitions, under_replicated }, isHealthy) => ({
  Health: isHealthy ? "Healthy" : "Degraded",
  "Nodes up": `${nodes.filter((node) => node.state === "up").length} of ${nodes.length}`,
  ...(clustered && bears_losses != null && { "Failures tolerated": count(bears_losses) }),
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

const configTrouble = ({ problem, next }) => notice("warn", `${problem[0].toUpperCase()}${problem.slice(1)}. Next: ${next}.`);

function weakRack({ rack, voters, internal, topics }) {
  const stopped = [voters && "elections and all changes", internal.count > 0 && "commits and transactions", topics.count > 0 && `writes to ${count(topics.count)} of the topics`];
  return notice("warn", `The loss of rack ${rack} would stop ${stopped.filter(Boolean).join(", and ")}.`);
}

function troubles(cluster) {
  const affected = (tone, title, { count, names }) => count > 0 && notice(tone, `${title}: ${names.slice(0, 8).join(", ")}`, count > 8 && " and more");
  const absent = cluster.nodes.filter(({ state, disk }) => (state === "down" || state === "silent") && disk !== "hanging").map(({ id }) => id);
  return [
    cluster.rehearsal && notice("warn", "This node is a rehearsal of a restore, and not the cluster."),
    !cluster.quorum && notice("bad", `There is no quorum at node ${cluster.node_id}. Nothing can be changed here, and this page may be outdated. Try another node.`),
    absent.length > 0 && notice("bad", `Not up: node ${absent.join(", ")}.`),
    cluster.nodes.filter((node) => node.disk_full).map((node) => notice("bad", `The disk of node ${node.id} is full. It accepts no records.`)),
    cluster.nodes.filter(({ disk }) => disk === "hanging").map(({ id }) => notice("bad", `The disk of node ${id} hangs.`)),
    cluster.nodes.filter(({ disk }) => disk === "slow").map(({ id, sync_ms }) => notice("warn", `The disk of node ${id} is slow. A sync takes ${count(sync_ms)} ms.`)),
    cluster.shared_addresses.map(sharedAddress),
    cluster.weak_racks.map(weakRack),
    affected("bad", "Without a leader", cluster.offline),
    affected("warn", "Under-replicated", cluster.under_replicated),
    affected("warn", "Moves waiting for a node", cluster.stalled),
    affected("", "Topics that tolerate fewer failures than the cluster", cluster.bear_fewer),
    affected("", "Moving", cluster.moving),
    cluster.balance?.state === "blocked" && notice("warn", `Automatic balancing is blocked: ${cluster.balance.reason}`),
  ];
}
