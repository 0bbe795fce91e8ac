import { get, lookUp, send } from "../api.js";
import { code, detail, facts, fill, h, heading, link, muted, notice, when } from "../elements.js";
import { count, counted, UNKNOWN } from "../format.js";
import { ask, askForPreview, checkbox, choice, show } from "../forms.js";
import { list } from "../views.js";

const RESULTS = { sent: "Sent", duplicate: "Duplicates", other: "Of other groups or topics", gone: "Gone", invalid: "Invalid", skipped: "Skipped", listed: "Held for an erasure order", erased: "Erased" };

function outcome({ counts, notes, stopped }, sent) {
  const shown = Object.entries(counts ? { ...RESULTS, sent } : {}).map(([result, title]) => [title, (counts[result] || result === "sent") && count(counts[result] ?? 0)]);
  return [counts && facts(Object.fromEntries(shown)), stopped && notice("warn", stopped), notes.length > 0 && h("pre", {}, notes.join("\n"))];
}

// Each request sends for a few seconds. Cancel ends the run after the request that is under way.
async function sendAll(request, progress, isCancelled) {
  const total = { counts: {}, notes: [] };
  for (let more = true; more; ) {
    const step = await send("POST", "/group/redrive", request).catch((error) => ({ stopped: error.message }));
    // Nobody knows how many letters a failed request has sent, so any count could be too low.
    if (!step.counts) return { notes: total.notes, stopped: step.stopped };
    // Each request counts the held letters anew.
    if (step.counts.listed) total.counts.listed = 0;
    for (const [result, number] of Object.entries(step.counts)) total.counts[result] = (total.counts[result] ?? 0) + number;
    // Each request may repeat the note about a partition's deleted letters.
    total.notes = [...new Set([...total.notes, ...step.notes])];
    total.stopped = step.stopped;
    more = step.more;
    if (more && isCancelled()) return { ...total, stopped: "You have cancelled the run. The other letters still wait." };
    fill(progress, `Sent so far: ${count(total.counts.sent ?? 0)}`);
  }
  return total;
}

async function redrive(group, { source, writable }) {
  const fields = [
    choice("Topic", "topic", writable),
    checkbox("Permanently skip letters that are doubtful or cannot be sent back (--skip)", "skip"),
    checkbox("Send doubtful letters too, even if their records may have been erased (--force)", "force"),
  ];
  const asked = await askForPreview("Send dead letters back", fields, async ({ topic, skip, force }) => {
    const request = { group, topic, source, skip: !!skip, force: !!force };
    return { request, plan: await lookUp("/group/redrive/plan", request) };
  });
  if (!asked) return false;
  const { request, plan } = asked;
  const progress = h("p", { role: "status" });
  const content = [
    h("p", {}, `Up to ${counted(plan.letters, "letter")} of ${source}. Every reader of ${request.topic} gets their records again.`),
    plan.more && muted("The preview covers only the first letters. The others are checked as they are sent."),
    outcome(plan, "Would be sent"),
    progress,
  ];
  const total = await ask(`Send back to ${request.topic}?`, content, "Send back", (_, isCancelled) => sendAll({ ...request, ends: plan.ends }, progress, isCancelled), "danger", "wide");
  if (total) await show(total.stopped ? "The run has stopped" : "The run is complete", outcome(total, "Sent"));
  return true;
}

function job({ topic, job_partition: partition, job_offset: first, last_offset: last }) {
  const offsets = last == null || last === first ? `offset ${first ?? UNKNOWN}` : `offsets ${first} to ${last}`;
  return topic == null ? UNKNOWN : [topic, detail(`partition ${partition ?? UNKNOWN}, ${offsets}`)];
}

function why({ error, cause, withheld, message }) {
  const hidden = withheld && detail("The text is hidden, because you may not read the job without masks.");
  return [error ? code(error) : muted(message ?? "Its headers are missing, masked or too large."), cause && h("div", {}, cause), hidden];
}

export default function deadLetters(page) {
  const group = page.query.name;
  let answer;
  async function load(part) {
    answer = await get("/group/letters", { ...part, group });
    sendButton.hidden = !answer.writable.length;
    if (!answer.source) return { ...answer, above: notice("warn", "The group has no dead-letter topic that you may describe.") };
    const masked = answer.masked && notice("warn", `You read ${answer.source} masked, which hides why its jobs failed.`);
    const place = h("p", {}, "All letters, with the copies of their jobs, are in ", link(answer.source, "topic", { name: answer.source }), ".");
    const held = answer.held > 0 && notice("warn", `Not shown: ${counted(answer.held, "letter")} held for an erasure order. If it was cancelled, send them back.`);
    return { ...answer, above: [place, masked, held] };
  }
  const rows = list(load, [
    ["Letter", ({ partition, offset }) => link(`${partition}:${offset}`, "topic", { name: answer.source, partition, start: "offset", offset }), "number"],
    ["Written", ({ timestamp }) => when(timestamp)],
    ["Job", job],
    ["Deliveries", ({ deliveries }) => deliveries ?? UNKNOWN],
    ["Why it failed", why],
  ], "No dead letters are waiting to be sent back.");
  const sendButton = rows.button("Send back", () => redrive(group, answer), "primary");
  sendButton.hidden = true;
  return [heading("Dead letters", ["The failed jobs of ", link(group, "group", { name: group }), " that are not yet sent back, oldest first."], sendButton), rows];
}
