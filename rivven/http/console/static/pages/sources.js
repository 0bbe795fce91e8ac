import { get } from "../api.js";
import { badge, detail, h, heading, when } from "../elements.js";
import { UNKNOWN, count, counted, duration, size } from "../format.js";
import { list } from "../views.js";

const TONES = { streaming: "good", snapshot: "good", waiting: "warn", retrying: "warn", ended: "warn", stopped: "bad", silent: "bad" };

function progress({ snapshot_table: table, snapshot_rows: rows, snapshot_estimated_rows: estimate, snapshot_tables_left: left }) {
  if (table == null) return UNKNOWN;
  const read = estimate ? `${count(rows)} of about ${counted(estimate, "row")}` : counted(rows, "row");
  return [
    estimate > 0 && h("meter", { max: estimate, value: rows, "aria-label": "Rows read" }),
    table,
    detail(left ? `${read}, then ${counted(left, "table")}` : read),
  ];
}

export default function sources(page) {
  const rows = list((part) => get("/v1/sources", part), [
    ["Source", (row) => [row.name, detail(`on ${row.runner}`)]],
    ["State", ({ state, reason, waits_for }) => [badge(state, TONES[state]), detail(waits_for && `waits for ${waits_for}`), detail(reason)]],
    ["Snapshot", progress],
    ["Lag", ({ lag_bytes }) => size(lag_bytes), "number"],
    ["Behind by", ({ lag_seconds }) => (lag_seconds == null ? UNKNOWN : duration(1000 * lag_seconds)), "number"],
    ["Reported", ({ reported_at_ms }) => when(reported_at_ms)],
  ], "No sources to show. A source appears when rivven connect runs it and can reach the Admin API.");
  page.every(5, rows.reload);
  return [heading("Sources", "Lag is the part of the database's log that a source has not confirmed yet."), rows];
}
