// A small chart of one figure over time. The pointer and the arrow keys pick a moment.

import { fill, h } from "./elements.js";
import { UNKNOWN, time, zoneOffset } from "./format.js";

const STEPS_MIN = 10;
const clock = (ms) => `${time(ms).slice(11, 16)} ${zoneOffset(ms)}`;

function svg(tag, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

// The element is kept between two calls of its `draw`, so that it keeps the focus.
export function chart(title, written) {
  let values = [], timeOf, picked = null;
  const [area, line, cursor] = ["area", "line", "cursor"].map((name) => svg("path", { class: name }));
  const picture = svg("svg", { preserveAspectRatio: "none", "aria-hidden": true });
  picture.append(area, line, cursor);
  const [figure, scale] = [h("strong", {}), h("small", {})];

  function pick(step) {
    picked = step == null ? null : Math.max(0, Math.min(values.length - 1, step));
    const shown = picked ?? values.length - 1;
    const text = values[shown] == null ? UNKNOWN : written(values[shown]);
    const moment = picked == null ? "now" : time(timeOf(shown)).slice(11);
    cursor.setAttribute("d", picked == null ? "" : `M${shown + 0.5},0V100`);
    fill(figure, text);
    fill(scale, [clock(timeOf(0)), `peak ${written(Math.max(...values))}`, moment].map((part) => h("span", {}, part)));
    Object.assign(element, { ariaValueMax: values.length - 1, ariaValueNow: shown, ariaValueText: `${text}, ${moment}` });
  }

  function onkeydown(event) {
    const now = picked ?? values.length - 1;
    const step = { ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: values.length }[event.key];
    if (step === undefined) return;
    event.preventDefault();
    pick(step);
  }

  function onpointermove({ clientX }) {
    const { left, width } = picture.getBoundingClientRect();
    pick(Math.floor(((clientX - left) / width) * values.length));
  }

  const release = () => pick(null);
  const element = h("div.card.chart", { role: "slider", tabindex: 0, "aria-label": title, onkeydown, onpointermove, onpointerleave: release, onblur: release },
    h("div", {}, h("span.muted", {}, title), figure), picture, scale);

  // The time before the start of the nodes is left out, so a young broker fills the width too.
  element.draw = (all, fromMs, stepMs) => {
    const first = Math.max(0, Math.min(all.findIndex((value) => value != null), all.length - STEPS_MIN));
    values = all.slice(first);
    timeOf = (step) => fromMs + (first + step) * stepMs;
    const top = Math.max(...values) || 1;
    const begin = values.findIndex((value) => value != null);
    const steps = values.flatMap((value, step) => (value == null ? [] : `${step},${100 - (value / top) * 100} h1`)).join(" L");
    picture.setAttribute("viewBox", `0 0 ${values.length} 100`);
    line.setAttribute("d", steps && `M${steps}`);
    area.setAttribute("d", steps && `M${steps} V100 H${begin} Z`);
    pick(picked);
  };
  return element;
}
