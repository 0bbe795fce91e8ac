import { get } from "../api.js";
import { badge, badges, detail, heading, link, muted, notice } from "../elements.js";
import { count } from "../format.js";
import { filters, searchField } from "../forms.js";
import { list } from "../views.js";

const TOPICS_SHOWN = 5;

// All groups, or those of one topic.
export function groupList(page, topic) {
  async function load(part) {
    const answer = await get("/groups", { ...part, topic, text: page.query.text });
    return { ...answer, above: answer.incomplete && notice("warn", "A coordinator does not answer, so groups may be missing.") };
  }
  const rows = list(load, [
    ["Group", ({ name, purpose }) => [link(name, "group", { name }), detail(purpose)], "", ""],
    !topic && ["Kind", ({ type }) => type],
    ["State", ({ state }) => badge(state, { Stable: "good", Empty: "" }[state] ?? "warn")],
    topic
      ? ["Members that read it", ({ readers }) => count(readers), "number"]
      : ["Topics", ({ topics }) => [badges(topics.slice(0, TOPICS_SHOWN)), topics.length > TOPICS_SHOWN && muted("and more")]],
    [topic ? "Lag in this topic" : "Lag", ({ lag }) => count(lag), "number", "lag"],
  ], topic ? "No group reads this topic." : "No groups to show. A group appears when its first consumer joins.", page);
  page.every(5, rows.reload);
  return rows;
}

export default function groups(page) {
  const rows = groupList(page);
  return [
    heading("Consumer groups", "Lag is the number of messages that a group has not finished yet."),
    filters(page, rows, searchField(page, "Part of a name")),
    rows,
  ];
}
