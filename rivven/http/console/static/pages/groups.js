import { get } from "../api.js";
import { badge, badges, heading, link, muted, notice } from "../elements.js";
import { count } from "../format.js";
import { filters, searchField } from "../forms.js";
import { list } from "../views.js";

const TOPICS_SHOWN = 5;

export default function groups(page) {
  async function load(part) {
    const answer = await get("/groups", { ...part, text: page.query.text });
    return { ...answer, above: answer.incomplete && notice("warn", "A coordinator does not answer, so groups may be missing.") };
  }
  const rows = list(load, [
    ["Group", ({ name }) => link(name, "group", { name })],
    ["State", ({ state }) => badge(state, { Stable: "good", Empty: "" }[state] ?? "warn")],
    ["Topics", ({ topics }) => [badges(topics.slice(0, TOPICS_SHOWN)), topics.length > TOPICS_SHOWN && muted("and more")]],
    ["Lag", ({ lag }) => count(lag), "number"],
  ], "No groups to show. A group appears when its first consumer joins.");
  page.every(5, rows.reload);
  return [
    heading("Consumer groups", "Lag is the number of messages after a group's committed offsets."),
    filters(page, rows, searchField(page, "Part of a name")),
    rows,
  ];
}
