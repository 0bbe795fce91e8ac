import { get } from "../api.js";
import { badge, badges, detail, heading, muted } from "../elements.js";
import { count } from "../format.js";
import { list } from "../views.js";

const TONES = { following: "good", paused: "warn", promoting: "warn", closing: "warn", promoted: "" };
const PROBLEMS_SHOWN = 5;

async function withProblems(part) {
  const found = await get("/v1/bridges", part);
  await Promise.all(found.items.map(async (bridge) => {
    // The bridge may have been deleted since the listing.
    const status = await get(`/v1/bridges/${bridge.name}`, { ask_source: false }).catch(() => ({}));
    const { problem, topic_problems = {}, partitions = [], loss_summary = [] } = status;
    bridge.losses = bridge.state === "promoted" ? [] : loss_summary; // Then the note tells.
    bridge.problems = [
      problem,
      ...Object.entries(topic_problems).map(([topic, text]) => `${topic}: ${text}`),
      ...partitions.map((each) => each.problem && `${each.topic}-${each.partition}: ${each.problem}`),
      ...partitions.flatMap((each) => (each.gaps ?? []).map((gap) => `${each.topic}-${each.partition}: accepted: ${gap}`)),
    ].filter(Boolean);
  }));
  return found;
}

export default function bridges(page) {
  const rows = list(withProblems, [
    ["Bridge", ({ name, into }) => [name, into && detail(`into ${into}`)]],
    ["State", ({ state, note }) => [badge(state, TONES[state]), note && detail(note)]],
    ["Source", ({ address, source_region }) => [address, source_region && detail(source_region)]],
    ["Topics", ({ topics }) => badges(topics)],
    ["Groups", ({ groups }) => badges(groups)],
    ["Mirrors", ({ mirrors }) => count(mirrors.length), "number"],
    ["Problems", ({ problems }) => [
      problems.slice(0, PROBLEMS_SHOWN).map((text) => detail(text)),
      problems.length > PROBLEMS_SHOWN && muted(`and ${count(problems.length - PROBLEMS_SHOWN)} more`),
    ]],
    ["A fail-over would lose", ({ losses }) => losses.map((text) => detail(text))],
  ], "No bridges to show. Create one with rivven bridge create.");
  page.every(5, rows.reload);
  return [heading("Bridges", "Bridges copy topics from other clusters. rivven bridge describe shows their lag and all problems."), rows];
}
