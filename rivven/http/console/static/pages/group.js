import { get, send } from "../api.js";
import { effectList } from "../effects.js";
import { button, code, detail, figures, fill, h, heading, href, link, muted, notice, section, table, toast, when } from "../elements.js";
import { count, counted, duration, UNKNOWN } from "../format.js";
import { ask, askForPreview, checkbox, choice, field, show, showField } from "../forms.js";
import { list, slice } from "../views.js";

const TARGETS = [
  ["earliest", "The oldest message"],
  ["latest", "The end"],
  ["time", "A time"],
  ["offset", "An offset"],
  ["shift", "Forwards or backwards by a number"],
];

function askForPlan(group) {
  const target = choice("Move to", "to", TARGETS);
  const number = field("Number", "value", { type: "number", required: true });
  const moment = field("Time", "time", { type: "datetime-local", step: 1, required: true });
  const arrange = () => {
    showField(number, ["offset", "shift"].includes(target.control.value));
    showField(moment, target.control.value === "time");
  };
  target.addEventListener("change", arrange);
  arrange();
  const partition = field("Partition", "partition", { type: "number", min: 0, placeholder: "All" });
  const unlisted = group.topic_count - group.topics.length;
  const more = unlisted > 0 && detail(`Not offered here: ${counted(unlisted, "further topic")}. Use rivven group reset-offsets for those.`);
  const fields = [choice("Topic", "topic", group.topics), more, partition, target, number, moment];
  return askForPreview("Reset offsets", fields, async ({ topic, partition, to, value, time }) => {
    const plan = await get("/group/plan", { group: group.name, topic, partition, to, value: time ? Date.parse(time) : value });
    return { topic, ...plan };
  });
}

async function reset(group) {
  if (group.state !== "Empty") return show("Reset offsets", h("p", {}, "The group has members. Stop its consumers first."));
  const plan = await askForPlan(group);
  if (!plan) return false;
  const onRecords = ({ skips, repeats }) => (repeats ? `reads ${count(repeats)} again` : skips ? `skips ${count(skips)}` : UNKNOWN);
  const onJobs = ({ lost_jobs, repeated_jobs }) => (lost_jobs === null ? "not fully counted" : `runs ${count(repeated_jobs)} again, loses ${count(lost_jobs)}`);
  const effect = (row) => ("lost_jobs" in row ? onJobs(row) : onRecords(row));
  const preview = list(async (part) => slice(plan.items, part), [
    ["Partition", (row) => row.partition],
    ["From", (row) => count(row.from), "number"],
    ["To", (row) => count(row.to), "number"],
    ["Effect", effect],
  ], "Nothing would change.");
  const offsets = Object.fromEntries(plan.items.map((row) => [row.partition, row.to]));
  const again = group.type === "Share" && muted("All messages from the new offsets on are delivered again, also finished ones.");
  return ask(`Reset offsets of ${plan.topic}?`, [preview, effectList(plan.effects), again], "Reset", async () => {
    await get("/group", { group: group.name, limit: 1 }); // A commit would create a deleted group again.
    await send("PUT", "/group/offsets", { group: group.name, topic: plan.topic, offsets });
    toast("The offsets are reset.");
  }, "danger");
}

async function remove({ name, state }) {
  if (state !== "Empty") return show("Delete group", h("p", {}, "The group has members. Stop its consumers first."));
  const { deletion_effects, why_keep: whyKeep } = await get("/group", { group: name, deleting: true });
  const effects = effectList(deletion_effects) ?? h("p", {}, "It has no offsets in the topics that you may see.");
  const content = whyKeep ? [effectList([{ text: whyKeep }]), checkbox("Delete it although jobs may run again (--force)", "force")] : effects;
  return ask(`Delete ${name}?`, content, "Delete", async ({ force }) => {
    await send("DELETE", "/group", { group: name, force: !!force });
    location.hash = href("groups");
  }, "danger");
}

function members(group) {
  const columns = [
    ["Client", (row) => row.client_id],
    ["Host", (row) => row.host],
    ["Member", (row) => code(row.id)],
    ["Partitions", (row) => count(row.partitions), "number"],
  ];
  const more = group.member_count - group.members.length;
  return section("Members", table(columns, group.members, "No consumer is connected."), more > 0 && muted(`And ${count(more)} more.`));
}

function jobStates({ name, jobs }) {
  const states = {
    Waiting: count(jobs.waiting),
    Delayed: count(jobs.delayed),
    Running: count(jobs.running),
    Retrying: count(jobs.retrying),
    Dead: jobs.dead_letter_topic && count(jobs.dead),
    "Next due": jobs.next_due_ms != null && when(jobs.next_due_ms),
  };
  return [
    figures(states),
    jobs.dead_letter_topic && h("p", {}, link("Dead letters", "dead-letters", { name })),
    jobs.masked_reason && notice("warn", `Jobs wait: ${jobs.masked_reason}.`),
    jobs.unwritten_reason && notice("warn", `${counted(jobs.unwritten, "dead letter")} cannot be written: ${jobs.unwritten_reason}.`),
    jobs.lost > 0 && notice("warn", `${counted(jobs.lost, "job")} left the topic unfinished, as by retention.`),
    jobs.full && notice("warn", "The group has no room for more delayed or retrying jobs. New jobs wait until some of those are done."),
  ];
}

function causes({ causes, unchecked }) {
  const found = causes.map(({ text, advice, command }) => notice("warn", h("strong", {}, text), ` ${advice} `, command && code(command)));
  return [found.length > 0 && section("Why does this group lag?", found), unchecked.map((text) => h("p", {}, muted(text)))];
}

export default function group(page) {
  const below = h("div", {});
  let group;
  async function load(part) {
    group = await get("/group", { ...part, group: page.query.name });
    resetButton.hidden = !group.may.includes("READ") || !group.topics.length;
    deleteButton.hidden = !group.may.includes("DELETE");
    fill(below, group.member_count != null && members(group));
    const share = group.type === "Share" && muted("In a share group, the committed offset is the first unfinished message. Later ones may be finished, and are no lag.");
    const summary = { Lag: count(group.lag), Kind: group.type, State: group.state, Members: count(group.member_count), Coordinator: `Node ${group.coordinator}` };
    return { ...group, above: [Boolean(group.purpose) && h("p", {}, `This group ${group.purpose}.`), figures(summary), group.jobs && jobStates(group), share, causes(group)] };
  }
  const next = ({ topic, partition, committed }) => ({ name: topic, partition, start: "offset", offset: committed });
  const rows = list(load, [
    ["Topic", (row) => link(row.topic, "topic", { name: row.topic }), "", ""],
    ["Partition", (row) => row.partition, "number"],
    ["Committed", (row) => (row.committed == null ? UNKNOWN : link(count(row.committed), "topic", next(row))), "number"],
    ["End", (row) => count(row.end), "number"],
    ["Lag", (row) => count(row.lag), "number", "lag"],
    ["Member", ({ member }) => (member ? h("div", { title: member.id }, member.client_id || member.id, detail(member.host)) : group.type === "Share" && group.member_count > 0 && "Shared")],
    ["Behind", (row) => (row.seconds_behind == null ? UNKNOWN : duration(row.seconds_behind * 1000)), "number"],
    ["Last commit", (row) => (row.committed == null ? muted("never") : row.committed_at_ms == null ? UNKNOWN : when(row.committed_at_ms))],
  ], "The group has no assigned partitions and no committed offsets.", page);
  const resetButton = rows.button("Reset offsets", () => reset(group), "primary");
  const deleteButton = button("Delete group", () => remove(group));
  resetButton.hidden = deleteButton.hidden = true;
  page.every(5, rows.reload);
  return [heading(page.query.name, "A committed offset leads to the message that the group reads next.", resetButton, deleteButton), rows, below];
}
