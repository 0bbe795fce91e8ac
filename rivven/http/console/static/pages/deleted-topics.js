// The deleted topics that can still be restored.

import { get, nullOn, path, send } from "../api.js";
import { button, h, href, notice, section, when } from "../elements.js";
import { count, time } from "../format.js";
import { ask, checkbox, confirm, field } from "../forms.js";
import { list } from "../views.js";

const WIDEN = "Restore even if somebody gains access";

// The broker's refusal names the command's flag.
function withCheckbox(error) {
  error.message = error.message.replace("--allow-new-readers", `“${WIDEN}”`);
  throw error;
}

const restore = ({ topic, id }) =>
  ask(`Restore ${topic}?`, [
    field("Name", "name", { required: true, value: topic, pattern: " *[\\w.\\-]{1,249} *", hint: "Up to 249 letters, digits, dots, hyphens and underscores." }),
    checkbox(`${WIDEN} (administrators only)`, "widen"),
  ], "Restore", async ({ name, widen }) => {
    await send("POST", path`/v1/deleted-topics/${topic}/restore`, { id, name, ...(widen && { allow_new_readers: true }) }).catch(withCheckbox);
    location.hash = href("topic", { name });
  });

const purge = ({ topic, id }) =>
  confirm(`Purge ${topic}?`, "It cannot be restored afterwards.", "Purge", () => send("POST", path`/v1/deleted-topics/${topic}/purge`, { id }));

export function deletedTopics(purged) {
  const rows = list((part) => get("/v1/deleted-topics", part), [
    ["Topic", ({ topic }) => topic],
    ["Partitions", ({ partitions }) => count(partitions), "number"],
    ["Deleted", ({ deleted_ms }) => when(deleted_ms)],
    ["Purged", ({ until_ms }) => when(until_ms)],
    ["", (each) => [button("Restore", () => restore(each)), rows.button("Purge", async () => (await purge(each)) && (purged(), true))]],
  ], "No deleted topics can be restored.");
  return section("Deleted topics", rows);
}

// Offers to restore the topic of this name that was deleted last. Null if there is none.
export async function undoNotice({ me }, name) {
  if (!(me.grace_ms > 0)) return null;
  // The list is ordered by name and time of deletion, and its cursor is the name, a space and that time.
  const answer = await get("/v1/deleted-topics", { after: name, limit: 1000 }).catch(nullOn(403));
  const last = answer?.items.findLast(({ topic }) => topic === name);
  if (!last) return null;
  const text = `${name} was deleted. It can be restored until ${time(last.until_ms)}.`;
  return notice("warn", h("div.pager", {}, h("p", {}, text), button("Undo", () => restore(last), "primary")));
}
