import { get } from "../api.js";
import { badge, detail, h, heading } from "../elements.js";
import { list } from "../views.js";

export default function policies() {
  const rows = list((part) => get("/v1/policies", part), [
    ["Policy", ({ id, file, line }) => [id, detail(`${file}, line ${line}`)]],
    ["Effect", ({ effect }) => badge(effect, effect === "permit" ? "good" : "bad")],
    ["Text", ({ text, warnings, left_out = [] }) => [h("pre", {}, text), [...warnings, ...left_out].map((warning) => detail(`Warning: ${warning}`))]],
  ], "No Cedar policies are active. Set authorization.cedar.policy_dir, and list cedar in authorization.authorizers.");
  return [heading("Cedar policies", "The policies that this node has loaded. Change them in their files. They do not apply to super users."), rows];
}
