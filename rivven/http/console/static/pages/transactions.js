import { get, send } from "../api.js";
import { badge, detail, h, heading, link, muted, notice } from "../elements.js";
import { counted, duration } from "../format.js";
import { checkbox, confirm, filters, searchField } from "../forms.js";
import { list } from "../views.js";

const TOPICS_SHOWN = 5;
const TONES = { Ongoing: "accent", CompleteCommit: "good", Empty: "" };

function abort({ id }) {
  const text = `What ${id} has written in this transaction is discarded. Its producer is fenced, and has to start again.`;
  return confirm("Abort this transaction?", text, "Abort", () => send("POST", "/transactions/abort", { id }));
}

function topicsOf({ topics }) {
  const shown = topics.slice(0, TOPICS_SHOWN).map(({ name, partitions }) => h("div", {}, link(name, "topic", { name }), " ", muted(counted(partitions, "partition"))));
  return [shown, topics.length > TOPICS_SHOWN && muted("and more")];
}

export default function transactions(page) {
  const { me, query } = page;
  async function load(part) {
    const answer = await get("/transactions", { ...part, text: query.text, all: Boolean(query.all) });
    return { ...answer, above: answer.incomplete && notice("warn", "A coordinator does not answer, so transactions may be missing.") };
  }
  const rows = list(load, [
    ["Transactional id", (row) => [row.id, detail(`producer ${row.producer_id}, epoch ${row.producer_epoch}`)]],
    ["State", ({ state }) => badge(state, TONES[state] ?? "warn"), "short"],
    ["Topics", topicsOf],
    me.nodes.length > 1 && ["Coordinator", (row) => row.coordinator, "number"],
    ["Open for", (row) => row.open_for_ms != null && duration(row.open_for_ms, Math.floor), "number"],
    ["Timeout", (row) => duration(row.timeout_ms), "number"],
    ["Actions", (row) => row.may_abort && row.state === "Ongoing" && rows.button("Abort", () => abort(row)), "buttons"],
  ], "No transactions to show.");
  page.every(5, rows.reload);
  return [
    heading("Transactions", "An open transaction holds back the consumers that read only what is committed."),
    filters(page, rows, searchField(page, "Part of an id"), checkbox("Include ids without an open transaction", "all", query.all)),
    rows,
  ];
}
