// What the forms of roles and tokens share: the two spellings of a permission, and the check of a name.

import { get } from "./api.js";
import { words } from "./format.js";

// As in a scope: topic:orders:produce,describe. The resource has a type, so topic:orders alone is not of this form.
const WITH_COLON = /^(\*|cluster|[^\s:"]+:.+):([\w.*-]+(?:\s*,\s*[\w.*-]+)*)$/;
// As in a role: topic:orders produce,describe. A resource with spaces is a string of JSON.
const WITH_SPACE = /^("(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[\da-fA-F]{4})*"|[^\s"]+)\s+(.+)$/;

// Returns the resource and the actions of a line in either spelling, or null.
export function permissionOf(line) {
  const [, resource, actions] = line.match(WITH_COLON) ?? line.match(WITH_SPACE) ?? [];
  return resource ? { resource: resource.startsWith('"') ? JSON.parse(resource) : resource, actions: words(actions) } : null;
}

// Any other line, such as role:NAME, is left for the broker to judge.
export function scopeEntry(line) {
  const found = permissionOf(line);
  return found ? `${found.resource}:${found.actions.join(",")}` : line;
}

// Says why nobody has this name, if the caller may list names. Ask before the change, which can make it known.
export const unmatchedPrincipal = async ({ may }, principal) =>
  principal && may.includes("DESCRIBE") ? (await get("/principal", { principal })).unmatched : [];
