import { get, path, send } from "../api.js";
import { badge, button, code, detail, figures, h, heading, href, link, notice } from "../elements.js";
import { counted, messageCount, rateMeter, retention, size } from "../format.js";
import { ask, field } from "../forms.js";
import { list, view } from "../views.js";
import messages from "./messages.js";
import partitions from "./partitions.js";

function refused(topic, action, text) {
  return notice("warn", text, " ", link("Why?", "denials", { action, resource: `topic:${topic.name}` }));
}

function settings(topic, route) {
  const change = ({ name, value, meaning }) =>
    ask(name, field("Value", "value", { value, hint: meaning }), "Save", (values) => send("PATCH", route, { name, ...values }));
  const reset = ({ name }) =>
    ask(name, h("p", {}, "The broker's default will apply."), "Use the default", () => send("PATCH", route, { name, value: null }));
  const rows = list(async () => ({ items: (await get(route)).settings?.sort((a, b) => b.own - a.own) ?? [] }), [
    ["Setting", (setting) => [setting.name, detail(setting.meaning)]],
    ["Value", (setting) => code(setting.value), "short"],
    ["Source", (setting) => (setting.own ? badge("this topic", "accent") : badge("default")), "short"],
    topic.may.includes("ALTER_CONFIGS") && ["Actions", (setting) => [
      setting.own && rows.button("Reset", () => reset(setting)),
      rows.button("Change", () => change(setting)),
    ], "buttons"],
  ], "No settings to show.");
  return rows;
}

function remove({ name }, route) {
  const content = [
    h("p", {}, "All its messages are deleted. This cannot be undone."),
    field("Type the topic's name", "name", { required: true, pattern: name.replaceAll(".", "\\.") }),
  ];
  return ask(`Delete ${name}?`, content, "Delete", () => send("DELETE", route).then(() => (location.hash = href("topics"))), "danger");
}

export default async function topic(page) {
  const { name, tab } = page.query;
  const route = path`/topics/${name}`;
  const topic = await get(route);
  const [rate, loaded] = [rateMeter(), [topic]];
  const summary = view(async () => {
    const now = loaded.pop() ?? (await get(route));
    return figures({ Messages: messageCount(now), Size: size(now.bytes), Rate: rate(now), Retention: retention(now.settings) });
  });
  page.every(5, summary.reload);
  const tabs = {
    messages: () => (topic.may.includes("READ") ? messages(page, topic) : refused(topic, "consume", "You may not read this topic.")),
    partitions: () => partitions(page, name),
    settings: () => (topic.settings ? settings(topic, route) : refused(topic, "describe", "You may not see these settings.")),
  };
  const current = Object.hasOwn(tabs, tab) ? tab : "messages";
  const tabLink = (tab) => h("a", { href: href("topic", { name, tab }), "aria-current": tab === current && "page" }, tab);
  const mayDelete = topic.may.includes("DELETE") && !topic.internal;
  return [
    heading(name, `${counted(topic.partitions, "partition")}, ${counted(topic.copies, "replica")} of each`,
      mayDelete && button("Delete topic", () => remove(topic, route))),
    summary,
    h("nav.tabs", { "aria-label": "Topic" }, Object.keys(tabs).map(tabLink)),
    tabs[current](),
  ];
}
