// The settings of a node, by their Kafka names.

import { get } from "../api.js";
import { badge, detail, muted } from "../elements.js";
import { filters, nodeChoice, searchField } from "../forms.js";
import { list, slice } from "../views.js";
import { shown } from "./settings.js";

export default function brokerSettings(page) {
  async function load(part) {
    const text = (page.query.text ?? "").trim().toLowerCase();
    const { items } = await get("/broker-settings", { node: page.query.node || page.me.node });
    const found = items.filter(({ name, meaning }) => `${name} ${meaning}`.toLowerCase().includes(text));
    return slice(found.sort((a, b) => b.name.includes(text) - a.name.includes(text) || !a.source - !b.source), part);
  }
  const rows = list(load, [
    ["Setting", (setting) => [setting.name, detail(setting.meaning)], "whole"],
    ["Value", (setting) => (setting.value === null ? muted("not set") : shown(setting))],
    ["Source", ({ source }) => (source ? badge(source, "accent") : badge("default")), "short"],
    ["Changeable at run time", (setting) => (setting.read_only ? muted("no") : "yes"), "short"],
  ], "No settings to show.");
  return [filters(page, rows, searchField(page, "Part of a name or meaning"), nodeChoice(page)), rows];
}
