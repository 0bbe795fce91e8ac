// The partitions of one topic, or of all.

import { get } from "../api.js";
import { badge, h, link, muted } from "../elements.js";
import { count, messageCount, size, UNKNOWN } from "../format.js";
import { list } from "../views.js";

const READERS_SHOWN = 10;

function state({ leader, end, replicas, synced }) {
  if (leader < 0 || end == null) return badge(leader < 0 ? "no leader" : "unavailable", "bad");
  const behind = replicas.filter((node) => !synced.includes(node));
  return behind.length ? badge(`behind on ${behind.join(", ")}`, "warn") : badge("in sync", "good");
}

const reader = ({ group, client_id: client, id, host }) => h("div", { title: `${id} on ${host}` }, link(group, "group", { name: group }), `: ${client || id}`);

// A tiered partition has its older records only in the bucket.
function firstOffset(row) {
  return row.local === undefined ? count(row.start) : [count(row.start), h("div", {}, muted(`on disk from ${count(row.local)}`))];
}

export default function partitions(page, topic) {
  const rows = list((part) => get("/partitions", { ...part, topic, text: page.query.text, internal: page.query.internal }), [
    !topic && ["Topic", (row) => link(row.topic, "topic", { name: row.topic }), "", ""],
    ["Partition", (row) => row.partition, "", topic && ""],
    ["State", state, "short"],
    ["Leader", (row) => (row.leader < 0 ? UNKNOWN : row.leader)],
    ["Replicas", (row) => row.replicas.join(", ")],
    ["ISR", (row) => row.synced.join(", ")],
    ["First offset", firstOffset, "number"],
    ["Next offset", (row) => count(row.end), "number"],
    topic && ["Messages", messageCount, "number", "messages"],
    ["Size", (row) => size(row.bytes), "number", "bytes"],
    topic && ["Read by", (row) => [row.readers.slice(0, READERS_SHOWN).map(reader), row.readers.length > READERS_SHOWN && muted("and more")]],
  ], "No partitions to show.", page);
  page.every(5, rows.reload);
  return rows;
}
