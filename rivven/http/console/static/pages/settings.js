// The settings of a topic.

import { get, send } from "../api.js";
import { askIfEffects, effectList } from "../effects.js";
import { badge, code, detail, h, muted } from "../elements.js";
import { DAY, duration, size } from "../format.js";
import { ask, choice, field, filters, searchField } from "../forms.js";
import { list } from "../views.js";

const USUAL = ["retention.ms", "retention.bytes", "cleanup.policy", "max.message.bytes", "min.insync.replicas", "compression.type", "segment.bytes"];
const NO_LIMIT = ["-1", "9223372036854775807"];
const UNITS = {
  ms: {
    shown: (ms) => (ms < 1000 ? `${ms} ms` : duration(ms)),
    steps: [[DAY, "d"], [3_600_000, "h"], [60_000, "m"], [1000, "s"]],
    hint: "Milliseconds, or with a unit: 90s, 12h, 3d.",
  },
  bytes: { shown: size, steps: [[2 ** 40, "TiB"], [2 ** 30, "GiB"], [2 ** 20, "MiB"], [1024, "KiB"]], hint: "Bytes, or with a unit: 512KiB, 1GiB." },
};

const suffix = ({ name }) => name.split(".").at(-1);
const rank = ({ name, own }) => (USUAL.includes(name) ? USUAL.indexOf(name) : USUAL.length + !own);

// The value for people, which may be rounded. Null if the setting has no unit.
export function withUnit(setting) {
  const { value } = setting;
  if (!UNITS[suffix(setting)] || value < -1) return null;
  return NO_LIMIT.includes(value) ? "no limit" : UNITS[suffix(setting)].shown(+value);
}

// The shortest text that means exactly the value.
function written(setting) {
  const number = +setting.value;
  const step = number > 0 && Number.isSafeInteger(number) && UNITS[suffix(setting)]?.steps.find(([length]) => number % length === 0);
  return step ? `${number / step[0]}${step[1]}` : setting.value;
}

export function shown(setting) {
  const [rounded, exact] = [withUnit(setting), setting.value === "-1" ? "-1" : `${setting.value} ${suffix(setting)}`];
  if (rounded) return [rounded, exact !== rounded && detail(exact)];
  return setting.value ? code(setting.value) : muted("empty");
}

export default function settings(page, topic, route) {
  const read = async (name) => (await get(route)).settings?.find((each) => each.name === name);

  // The page may have been open for long, so the form begins with the setting as it is now.
  async function change(listed) {
    const setting = (await read(listed.name)) ?? listed;
    const { name, value, meaning, choices } = setting;
    const first = choices.length ? value : written(setting);
    const input = choices.length
      ? choice("Value", "value", [...new Set([...choices, value])], value)
      : field("Value", "value", { value: first, hint: UNITS[suffix(setting)]?.hint });
    return ask(name, [h("p", {}, meaning), input], "Save", async (values) => {
      // Saving an untouched value only pins a default. It must not undo what somebody has set meanwhile.
      if (values.value === first && (setting.own || (await read(name))?.own)) return true;
      const { effects } = await get(`${route}/settings/plan`, { name, ...values });
      return askIfEffects(effects, `Change ${name}?`, "Change", () => send("PATCH", route, { name, ...values }));
    });
  }
  async function reset({ name }) {
    const { effects } = await get(`${route}/settings/plan`, { name, reset: true });
    const content = [h("p", {}, "The broker's default will apply."), effectList(effects)];
    return ask(name, content, "Use the default", () => send("PATCH", route, { name, value: null }), effects.length ? "danger" : "primary");
  }
  async function load() {
    const text = (page.query.text ?? "").trim().toLowerCase();
    const found = ((await get(route)).settings ?? []).filter(({ name, meaning }) => `${name} ${meaning}`.toLowerCase().includes(text));
    return { items: found.sort((a, b) => b.name.includes(text) - a.name.includes(text) || rank(a) - rank(b)) };
  }
  const rows = list(load, [
    ["Setting", (setting) => [setting.name, detail(setting.meaning)], "whole"],
    ["Value", shown, "short"],
    ["Source", (setting) => (setting.own ? badge("this topic", "accent") : badge("default")), "short"],
    topic.may.includes("ALTER_CONFIGS") && ["Actions", (setting) => [
      setting.own && rows.button("Reset", () => reset(setting)),
      rows.button("Change", () => change(setting)),
    ], "buttons"],
  ], "No settings to show.");
  return [filters(page, rows, searchField(page, "Part of a name or meaning")), rows];
}
