import { get, path, send } from "../api.js";
import { effectList } from "../effects.js";
import { button, figures, h, heading, href, link, notice, tabBar, toast } from "../elements.js";
import { count, counted, duration, messageCount, rate, retention, size } from "../format.js";
import { ask, askForPreview, choice, field, show, showField } from "../forms.js";
import { list, slice, view } from "../views.js";
import { undoNotice } from "./deleted-topics.js";
import { groupList } from "./groups.js";
import messages from "./messages.js";
import partitions from "./partitions.js";
import produce from "./produce.js";
import settings from "./settings.js";
import topicRules, { loadRules, maskSummary } from "./topic-rules.js";
import topicSchema from "./topic-schema.js";

const CUTS = [["latest", "All messages"], ["time", "Those before a time"], ["offset", "Those before an offset"]];

function refused(topic, action, text) {
  return notice("warn", text, " ", link("Why?", "denials", { action, resource: `topic:${topic.name}` }));
}

async function remove({ name }, route, graceMs) {
  const { effects } = await get(`${route}/deletion/plan`);
  const content = [
    effectList(effects),
    h("p", {}, graceMs ? `It can be restored for ${duration(graceMs)}, unless a disk fills.` : "All its messages are deleted. This cannot be undone."),
    field("Type the topic's name", "name", { required: true, pattern: name.replaceAll(".", "\\.") }),
  ];
  return ask(`Delete ${name}?`, content, "Delete", () => send("DELETE", route).then(() => (location.hash = href("topics", { deleted: name }))), "danger");
}

function askForCut(topic, route) {
  const cut = choice("Delete", "to", CUTS);
  const offset = field("Offset", "value", { type: "number", min: 0, required: true });
  const moment = field("Time", "time", { type: "datetime-local", step: 1, required: true });
  const arrange = () => {
    showField(offset, cut.control.value === "offset");
    showField(moment, cut.control.value === "time");
  };
  cut.addEventListener("change", arrange);
  arrange();
  const fields = [choice("Partition", "partition", [["", "All"], ...Array(topic.partitions).keys()]), cut, offset, moment];
  return askForPreview("Delete messages", fields, ({ partition, to, value, time }) =>
    get(`${route}/messages/plan`, { partition, to, value: time ? Math.max(0, Date.parse(time)) : value }));
}

async function trim(topic, route) {
  const { items, effects } = (await askForCut(topic, route)) ?? {};
  if (!items?.length) return items && show("Delete messages", h("p", {}, "There are no such messages."));
  const preview = list(async (part) => slice(items, part), [
    ["Partition", (row) => row.partition],
    ["Messages", (row) => count(row.to - row.from), "number"],
    ["New first offset", (row) => count(row.to), "number"],
  ]);
  const total = counted(items.reduce((sum, row) => sum + row.to - row.from, 0), "message");
  return ask(`Delete ${total} of ${topic.name}?`, [effectList(effects), h("p", {}, "This cannot be undone. Messages that arrive from now on are kept."), preview], "Delete", async () => {
    await send("DELETE", `${route}/messages`, { offsets: Object.fromEntries(items.map((row) => [row.partition, row.to])) });
    toast("The messages are deleted.");
  }, "danger");
}

function grow(topic, route) {
  const hint = "Partitions cannot be removed again. Keys will go to other partitions than before.";
  const total = field("Total partitions", "partitions", { type: "number", min: topic.partitions + 1, value: topic.partitions + 1, required: true, hint });
  return ask("Add partitions", total, "Add", (values) => send("PUT", `${route}/partitions`, values));
}

export default async function topic(page) {
  const { name, tab } = page.query;
  const route = path`/topics/${name}`;
  let topic;
  try {
    topic = await get(route);
  } catch (error) {
    const undo = error.status === 404 && (await undoNotice(page, name));
    if (!undo) throw error;
    return [heading(name, error.message), undo];
  }
  const loaded = [topic];
  const summary = view(async () => {
    const now = loaded.pop() ?? (await get(route));
    return figures({ Messages: messageCount(now), Size: size(now.bytes), Rate: rate(now), Retention: retention(now.settings) });
  });
  page.every(5, summary.reload);
  const may = (operation) => topic.may.includes(operation) && !topic.internal;
  // The page is drawn anew, so that its figures and lists all show the change.
  const changing = (change) => async (like) => (await change(like)) && dispatchEvent(new Event("hashchange"));
  const write = may("WRITE") && changing((like) => produce(topic, like));
  const tabs = {
    messages: () => (topic.may.includes("READ") ? messages(page, topic, write) : refused(topic, "consume", "You may not read this topic.")),
    schema: () => [view(async () => maskSummary(topic, await loadRules(page, topic)), null), view(() => topicSchema(topic, changing))],
    ...(page.me.may.includes("DESCRIBE") && { rules: () => view(async () => topicRules(await get(`${route}/rules`))) }),
    consumers: () => groupList(page, name),
    partitions: () => [partitions(page, name), may("ALTER") && h("div", {}, button("Add partitions", changing(() => grow(topic, route))))],
    settings: () => (topic.settings ? settings(page, topic, route) : refused(topic, "describe", "You may not see these settings.")),
  };
  const current = Object.hasOwn(tabs, tab) ? tab : "messages";
  return [
    heading(name, `${counted(topic.partitions, "partition")}, ${counted(topic.copies, "replica")} of each`,
      write && button("Produce", () => write(), "primary"),
      may("DELETE") && [button("Delete messages", changing(() => trim(topic, route))), button("Delete topic", () => remove(topic, route, page.me.grace_ms))]),
    summary,
    tabBar("Topic", "topic", { name }, Object.keys(tabs), current),
    tabs[current](),
  ];
}
