import { get } from "../api.js";
import { badge, badges, detail, heading, link } from "../elements.js";
import { count } from "../format.js";
import { list } from "../views.js";

const TONES = { running: "good", pending: "", waiting: "warn", stopped: "bad" };

export default function transforms(page) {
  const rows = list((part) => get("/v1/transforms", part), [
    ["Transform", (row) => [row.name, detail(`${row.module} version ${row.version}, serial ${row.serial}`)]],
    ["State", ({ state, reason, newly_skipped }) => [badge(state, state === "running" && newly_skipped ? "warn" : TONES[state]), reason && detail(reason)]],
    ["Input", ({ input }) => link(input, "topic", { name: input })],
    ["Outputs", ({ outputs }) => badges(outputs)],
    ["Deployer", (row) => row.deployer],
    ["Lag", ({ lag, skipped }) => [count(lag), skipped > 0 && detail(`${count(skipped)} skipped`)], "number"],
  ], "No transforms to show. Deploy one with rivven transform create.");
  page.every(5, rows.reload);
  return [heading("Transforms", "Lag is the number of input messages that a transform has not handled yet."), rows];
}
