// Parts of a page that load themselves.

import { button, fill, h, link, muted, notice, table } from "./elements.js";
import { count } from "./format.js";

export const PAGE_ROWS = 50;

export function failure(error) {
  if (error.status === undefined) reportError(error);
  if (error.status !== 403) return notice("bad", error.message);
  return notice("warn", "You do not have permission for this. ", link("See your permissions", "rights"), ".");
}

// Replace the content, and keep the focus on the same control of the same row.
export function refill(element, ...children) {
  const identity = (control) => `${control.closest("tr")?.cells[0].textContent} ${control.textContent}`;
  const focused = element.contains(document.activeElement) && identity(document.activeElement);
  fill(element, children);
  if (focused) [...element.querySelectorAll("a, button")].find((each) => identity(each) === focused)?.focus({ preventScroll: true });
}

// An element with what `render` returns. Of overlapping reloads, the one that began last is shown.
export function view(render, meanwhile = h("p.empty", {}, "Loading…")) {
  const element = h("div.view", {}, meanwhile);
  let newest = 0;
  element.reload = async () => {
    const turn = ++newest;
    element.ariaBusy = "true";
    const content = await render().catch(failure);
    if (turn !== newest) return;
    refill(element, content);
    element.ariaBusy = null;
  };
  element.reload();
  return element;
}

// The title of a column with a fourth element sorts by that figure, or with "" by name. The order is kept in the address.
function sortBy(drawn, columns, page, restart) {
  const { sort = "", ascending } = page.query;
  columns.filter(Boolean).forEach(([title, , , figure], index) => {
    const head = drawn.querySelectorAll("th")[index];
    if (!head || figure == null) return;
    if (figure === sort) head.ariaSort = ascending || !figure ? "ascending" : "descending";
    fill(head, button(title, () => {
      page.remember({ sort: figure, ascending: figure && figure === sort && !ascending ? "1" : "" });
      return restart();
    }, "sort"));
  });
}

// A table that holds one page. `load` gets { after, limit } and returns { items, next, total, above }.
// With `page` the list can be sorted, and `load` also gets { sort, ascending }.
export function list(load, columns, empty, page) {
  let cursors = [];
  const turnTo = (wanted) => {
    cursors = wanted;
    return element.reload();
  };
  const element = view(async () => {
    const before = cursors;
    const order = page && { sort: page.query.sort, ascending: page.query.ascending };
    const { items, next, total, above } = await load({ after: before.at(-1), limit: PAGE_ROWS, ...order });
    const first = before.length * PAGE_ROWS;
    const place = total && items.length ? `${count(first + 1)}–${count(first + items.length)} of ${count(total)}` : `Page ${before.length + 1}`;
    const buttons = [
      before.length > 0 && button("Previous", () => turnTo(before.slice(0, -1))),
      next != null && button("Next", () => turnTo([...before, next])),
    ];
    const atEnd = before.length ? "The list has ended before this page. Click Previous to go back." : empty;
    const none = next == null ? atEnd : "No matches so far. Click Next to continue the search.";
    const drawn = table(columns, items, none);
    if (page) sortBy(drawn, columns, page, element.restart);
    return [above, drawn, buttons.some(Boolean) && h("div.pager", {}, muted(place), buttons)];
  });
  element.restart = () => turnTo([]);
  element.button = (text, change, style) => button(text, async () => (await change()) && element.reload(), style);
  return element;
}

// One page of rows that are here already.
export function slice(rows, { after = 0, limit }) {
  return { items: rows.slice(after, after + limit), total: rows.length, next: after + limit < rows.length ? after + limit : null };
}
