import { get, path, send, sendIfUnchanged } from "../api.js";
import { button, facts, heading, section } from "../elements.js";
import { words } from "../format.js";
import { ask, confirm, field } from "../forms.js";
import { namespaceList, quotaChanges, quotasField, stateBadge, usageTable } from "../quotas.js";
import { view } from "../views.js";

// The page may have been open for long, so the form begins with the tenant as it is now.
async function edit(route) {
  const found = await get(route);
  const fields = [
    quotasField(found.quotas),
    field("Networks", "networks", { value: found.networks.join(" ") }),
    field("Regions", "regions", { value: found.regions.join(" ") }),
  ];
  const save = ({ quotas, networks, regions }) =>
    sendIfUnchanged(found.etag, "PATCH", route, { quotas: quotaChanges(quotas, found.quotas), networks: words(networks), regions: words(regions) });
  return ask(`Edit ${found.name}`, fields, "Save", save);
}

export default async function tenant({ query: { name } }) {
  const route = path`/v1/tenants/${name}`;
  const found = await get(route);
  const change = (text, action) => button(text, async () => (await action()) && dispatchEvent(new Event("hashchange")));
  const suspend = () => confirm(`Suspend ${name}?`, "Its sessions are closed, and its data is kept.", "Suspend", () => send("POST", `${route}/suspend`));
  const toggle = found.state === "active" ? change("Suspend", suspend) : change("Resume", () => send("POST", `${route}/resume`));
  const [rows, create] = namespaceList(name, true);
  return [
    heading(name, found.display_name, found.state !== "erasing" && [change("Edit", () => edit(route)), toggle, create]),
    facts({ State: stateBadge(found), Key: found.key, Networks: found.networks.join(", "), Regions: found.regions.join(", ") }),
    section("Namespaces", rows),
    section("Usage", view(async () => usageTable(await get(`${route}/usage`)))),
  ];
}
