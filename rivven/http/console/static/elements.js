// The elements that pages are made of. Values only ever become text nodes, never markup.

import { queryString } from "./api.js";
import { relative, time } from "./format.js";

// Control characters and marks that turn the direction of writing could disguise a name.
const HIDDEN = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff]/g;
const escaped = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

export function fill(element, ...children) {
  const shown = children.flat(Infinity).filter((child) => child != null && child !== false);
  element.replaceChildren(...shown.map((child) => (child instanceof Node ? child : String(child).replace(HIDDEN, escaped))));
  return element;
}

// h("a.class", { href }, children). The attributes are always given, so that data is never taken for them.
export function h(selector, attributes, ...children) {
  const [tag, ...classes] = selector.split(".").filter(Boolean);
  const element = document.createElement(tag);
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (value != null && value !== false) element.setAttribute(name, value);
  }
  return fill(element, children);
}

export const href = (page, query) => `#/${page}${queryString(query)}`;
export const link = (text, page, query) => h("a", { href: href(page, query) }, text);
export const code = (text) => h("code", {}, text);
export const muted = (text) => h("span.muted", {}, text);
export const detail = (text) => text && h("small", {}, text);
export const badge = (text, tone = "") => h(`span.badge.${tone}`, {}, text);
export const badges = (texts) => texts.map((text) => badge(text));
export const notice = (tone, ...children) => h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, children);
export const section = (title, ...children) => h("section", {}, h("h2", {}, title), children);
export const when = (ms) => (ms == null ? muted("never") : h("time", { title: time(ms) }, relative(ms)));
export const silentNodes = (nodes) => nodes.length > 0 && notice("warn", `No answer from node ${nodes.join(", ")}.`);

export function toast(text, tone = "good") {
  const element = notice(tone, text);
  fill(document.getElementById("toasts"), element);
  setTimeout(() => element.remove(), 5000);
}

// Runs one action at a time for an element. It is not disabled meanwhile, because it would lose the focus.
export async function busy(element, action, failed) {
  if (element.ariaBusy) return;
  element.ariaBusy = "true";
  try {
    await action();
  } catch (error) {
    if (error.status === undefined) reportError(error);
    failed(error);
  } finally {
    element.ariaBusy = null;
  }
}

export function button(text, action, style = "") {
  const onclick = (event) => busy(event.currentTarget, action, (error) => toast(error.message, "bad"));
  return h(`button.${style}`, { type: "button", onclick }, text);
}

export function heading(title, summary, ...actions) {
  return h("header.heading", {}, h("div", {}, h("h1", { tabindex: -1 }, title), h("p", {}, summary)), h("div.actions", {}, actions));
}

export function tabBar(label, page, query, names, current) {
  return h("nav.tabs", { "aria-label": label }, names.map((tab) => h("a", { href: href(page, { ...query, tab }), "aria-current": tab === current && "page" }, tab)));
}

export function facts(values, style = "facts") {
  const given = Object.entries(values).filter(([, value]) => value != null && value !== "" && value !== false);
  return h(`dl.${style}`, {}, given.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

export const figures = (values) => facts(values, "figures");

// It copies what is shown, so that a name with control characters cannot drive a terminal.
export function copyable(text) {
  const shown = code(text);
  const copy = () => navigator.clipboard.writeText(shown.textContent).then(() => toast("Copied."));
  return h("div.copyable", {}, shown, navigator.clipboard && button("Copy", copy));
}

// A column is [title, cell(row), class]. Columns that are false are left out.
export function table(columns, rows, empty) {
  if (!rows.length) return h("p.empty", {}, empty);
  const shown = columns.filter(Boolean);
  const head = shown.map(([title, , style = ""]) => h(`th.${style}`, { scope: "col" }, h("span", {}, title)));
  const cells = (row) => shown.map(([title, cell, style = ""]) => {
    const content = h("div", {}, cell(row));
    // Only long words may break, or a crowded table would break short names too.
    content.classList.toggle("long", !style && /\S{28}/.test(content.textContent));
    return h(`td.${style}`, { "data-title": title }, content);
  });
  const body = rows.map((row) => h("tr", {}, cells(row)));
  return h("div.table", {}, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}
