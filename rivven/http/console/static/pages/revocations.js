import { get } from "../api.js";
import { badge, detail, heading, muted, when } from "../elements.js";
import { UNKNOWN, titled } from "../format.js";
import { list } from "../views.js";

export default function revocations() {
  const texts = ["id", "kind", "value", "issuer", "reason"].map((name) => [titled(name), (entry) => entry[name] || muted(UNKNOWN)]);
  const warning = ["Warning", (entry) => entry.warning && [badge("may match nothing", "warn"), detail(entry.warning)]];
  const rows = list((part) => get("/v1/revocations", part), [...texts, warning, ["Revoked", (entry) => when(entry.revoked_at_ms), "short"]], "No revocations.");
  return [heading("Revocations", "Certificates and JWTs that no longer count."), rows];
}
