import { get } from "../api.js";
import { badge, badges, code, detail, figures, h, heading, section, silentNodes, tabBar, table } from "../elements.js";
import { count, percent, size, usedPart } from "../format.js";
import { checkbox, filters, searchField } from "../forms.js";
import { clusterFigures, health } from "../health.js";
import { list, view } from "../views.js";
import brokerSettings from "./broker-settings.js";
import partitions from "./partitions.js";

async function overview() {
  const cluster = await get("/v1/cluster");
  const { nodes, clustered } = cluster;
  const duties = (node) => [node.id === cluster.leader && "controller", node.voter && "voter", node.draining && "draining"];
  return [
    figures(clusterFigures(cluster)),
    table([
      ["Node", (node) => node.id],
      ["State", (node) => badge(node.state, { up: "good", down: "bad" }[node.state] ?? "warn")],
      clustered && ["Roles", (node) => badges(duties(node).filter(Boolean))],
      clustered && ["Address", (node) => [Object.values(node.clients).map((address) => [code(address), " "]), detail(`peers: ${node.address}`)]],
      nodes.some((node) => node.rack) && ["Rack", (node) => node.rack],
      ["Version", (node) => node.version],
      ["Leaders", (node) => count(node.leads), "number"],
      ["Replicas", (node) => count(node.copies), "number"],
    ], nodes),
  ];
}

async function disks() {
  const { items, silent } = await get("/disks");
  const used = (disk) => [h("meter", { value: usedPart(disk), "aria-label": "Used" }), percent(usedPart(disk))];
  return [silentNodes(silent), table([
    ["Node", (disk) => disk.node],
    ["Directory", (disk) => code(disk.directory)],
    ["Used", (disk) => (disk.online ? used(disk) : badge("offline", "bad")), "short"],
    ["Free", (disk) => size(disk.free), "number"],
    ["Size", (disk) => size(disk.total), "number"],
  ], items, "No disks to show.")];
}

function nodes(page) {
  const [summary, space, rows] = [view(overview), view(disks), partitions(page)];
  const listeners = list((part) => get("/v1/listeners", part), [
    ["Listener", (listener) => listener.name],
    ["Address", (listener) => code(listener.address)],
    ["Protocol", (listener) => listener.protocol.toUpperCase()],
    ["Mechanisms", (listener) => badges(listener.mechanisms)],
    ["Connections", (listener) => count(listener.connections), "number"],
  ]);
  const internal = checkbox("Internal topics", "internal", page.query.internal);
  page.every(5, () => Promise.all([summary.reload(), listeners.reload()]));
  page.every(10, space.reload);
  return [
    summary,
    section("Disks", space),
    section(`Listeners of node ${page.me.node}`, listeners),
    section("Partitions", filters(page, rows, searchField(page, "Part of a topic's name"), internal), rows),
  ];
}

export default function brokers(page) {
  const current = page.query.tab === "settings" ? "settings" : "nodes";
  const findings = current === "nodes" && health(page);
  return [
    heading("Brokers", "The nodes, their disks and settings, and where each partition lives.", findings && findings.runAll),
    page.me.may.includes("DESCRIBE_CONFIGS") && tabBar("Brokers", "brokers", {}, ["nodes", "settings"], current),
    current === "settings" ? brokerSettings(page) : [findings, nodes(page)],
  ];
}
