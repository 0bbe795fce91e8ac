// Forms and dialogs.

import { busy, button, copyable, detail, fill, h, notice } from "./elements.js";
import { zoneName } from "./format.js";

export const ACTIONS = ["consume", "produce", "join", "describe", "create", "delete", "alter", "admin"];

// The text of an `exact` field keeps the spaces at its ends.
export function field(label, name, { hint, rows, exact, ...given } = {}) {
  const attributes = { name, "data-exact": exact, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...given };
  const input = rows ? h("textarea", { ...attributes, rows }, given.value) : h("input", attributes);
  const zone = given.type === "datetime-local" && ` (${zoneName()})`;
  return h("label", {}, h("span", {}, label, zone), input, detail(hint));
}

// An option is a value or [value, text].
export function choice(label, name, options, chosen) {
  const option = ([value, text = value]) => h("option", { value, selected: `${value}` === `${chosen}` }, text);
  return h("label", {}, h("span", {}, label), h("select", { name }, options.map((each) => option([each].flat()))));
}

export const actionChoice = (chosen, ...more) => choice("Action", "action", [...new Set([...ACTIONS, ...more, chosen ?? ACTIONS[0]])], chosen);
export const checkbox = (label, name, checked) => h("label.check", {}, h("input", { type: "checkbox", name, checked: !!checked }), label);
export const submit = (text, style = "primary") => h(`button.${style}`, { type: "submit" }, text);
export const nodeChoice = ({ me, query }) => me.nodes.length > 1 && choice("Node", "node", me.nodes, query.node ?? me.node);
export const searchField = ({ query }, placeholder, exact) => field("Search", "text", { type: "search", placeholder, exact, value: query.text });

// A typed or pasted name loses the spaces at its ends. One that the page has filled in may really have them.
export const trimmed = ({ value, defaultValue }) => (value === defaultValue ? value : value.trim());

// Passwords, text areas and choices stay as they are.
export function valuesOf(form) {
  const names = [...form.elements].filter((each) => ["text", "search"].includes(each.type) && each.matches(":enabled:not([data-exact])"));
  return Object.fromEntries([...new FormData(form), ...names.map((input) => [input.name, trimmed(input)])]);
}

// A field that is not shown is neither checked nor sent.
export function showField(label, shown) {
  label.hidden = label.control.disabled = !shown;
}

export function form(style, action, ...children) {
  const problem = h("div.problem", {});
  const onsubmit = (event) => {
    event.preventDefault();
    fill(problem);
    busy(element, () => action(valuesOf(element)), (error) => fill(problem, notice("bad", error.message)).scrollIntoView({ block: "nearest" }));
  };
  const element = h(`form.${style}`, { onsubmit }, children, problem);
  return element;
}

// Fields that narrow a list while somebody types. Their values are kept in the address.
export function filters(page, list, ...fields) {
  let timer;
  const apply = () => {
    page.remember({ ...Object.fromEntries([...element.elements].map(({ name }) => [name, ""])), ...valuesOf(element) });
    list.restart();
  };
  const element = form("toolbar", apply, fields);
  element.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(apply, 200);
  });
  return element;
}

// `content` gets the function that closes the dialog. The promise has the value given to that function.
// Escape and another page only ask to close it. If `stays` returns true, it stays. Its argument is true for a page.
function dialog(style, title, content, stays = () => false) {
  return new Promise((resolve) => {
    const close = (result) => {
      element.close();
      element.remove();
      resolve(result);
    };
    const listeners = {
      onkeydown: (event) => event.key === "Escape" && stays(false) && event.preventDefault(),
      // A browser has other ways to close a dialog, which a page cannot always prevent.
      onclose: () => element.isConnected && (stays(false) ? element.showModal() : close()),
      onleave: () => stays(true) || close(),
    };
    const element = h(`dialog.${style}`, { "aria-label": title, ...listeners }, h("h2", {}, title), content(close));
    document.body.append(element);
    element.showModal();
  });
}

export function show(title, ...content) {
  return dialog("wide", title, (close) => [content, h("footer", {}, button("Close", close))]);
}

// Only Done closes it. It also stays when the session ends, which a new password of one's own causes.
export function showSecrets(title, content, width = "") {
  const warning = h("p", {}, "Copy it now. It is not stored and cannot be shown again.");
  return dialog(`secret.${width}`, title, (close) => [warning, content, h("footer", {}, button("Done", close, "primary"))], () => true);
}

export const showSecret = (title, secret) => showSecrets(title, copyable(secret));

// A dialog that closes after Cancel would pass for a cancelled change. One that follows it at once tells the outcome.
function showTooLate(title) {
  const content = (close) => [h("p", {}, `“${title}” was carried out.`), h("footer", {}, button("Close", close, "primary"))];
  setTimeout(() => document.querySelector("dialog") || dialog("", "Too late to cancel", content, (forPage) => forPage));
}

// Asks before `action` makes a change. The promise has its result or true, and undefined if it was cancelled.
// The dialog stays open if the result is false. `other` is a further button.
// Nothing closes the dialog while the action runs, because a request cannot be taken back. The action's second
// argument says whether somebody has tried to, so that an action of many requests can end early.
export function ask(title, content, verb, action, style = "primary", width = "", other = null) {
  const waiting = h("div.problem", {});
  let running = null;
  function stays(forPage) {
    if (!running) return false;
    running.isCancelled = true;
    running.isLeft ||= forPage;
    fill(waiting, notice("warn", "The request is under way, and cannot be cancelled. Waiting for its outcome…")).scrollIntoView({ block: "nearest" });
    return true;
  }
  return dialog(width, title, (close) => {
    async function run(values) {
      const own = (running = { isCancelled: false, isLeft: false });
      try {
        const result = await action(values, () => own.isCancelled);
        if (result === false) return own.isLeft && close();
        close(result ?? true);
        if (own.isCancelled) showTooLate(title);
      } catch (error) {
        if (error.status !== 401) throw error;
        close(); // The login page says that the session has ended.
      } finally {
        running = null;
        fill(waiting);
      }
    }
    const footer = h("footer", {}, button("Cancel", () => stays(false) || close()), other, submit(verb, style));
    return form("stack", run, content, waiting, footer);
  }, stays);
}

// Asks for the values of a request that changes nothing, so it can be cancelled at any time.
export function askForPreview(title, content, action) {
  return dialog("", title, (close) =>
    form("stack", async (values) => close(await action(values)), content, h("footer", {}, button("Cancel", close), submit("Preview"))));
}

export const confirm = (title, text, verb, action) => ask(title, h("p", {}, text), verb, action, "danger");

// Takes the answer to a new ACL, quota, token or grant. The warning stays until the next one, or the next page.
export function warnOfUnmatched({ unmatched, left_out: leftOut = [] }) {
  document.querySelector("main > .unmatched")?.remove();
  const reasons = [...(unmatched.length ? [`it matches nothing: ${unmatched.join("; ")}`] : []), ...leftOut];
  if (!reasons.length) return;
  const warning = notice("warn", `Saved, but ${reasons.join("; ")}`);
  warning.classList.add("unmatched");
  document.querySelector("main")?.prepend(warning);
}
