import { get } from "../api.js";
import { badge, detail, heading, muted, when } from "../elements.js";
import { UNKNOWN, titled } from "../format.js";
import { list } from "../views.js";

export default function revocations() {
  const texts = ["id", "kind", "value", "issuer"].map((name) => [titled(name), (entry) => entry[name] || muted(UNKNOWN)]);
  const warned = ({ warning }) => warning && [" ", badge("may match nothing", "warn"), detail(warning)];
  const reason = ["Reason", (entry) => [entry.reason || muted(UNKNOWN), warned(entry)]];
  const rows = list((part) => get("/v1/revocations", part), [...texts, reason, ["Revoked", (entry) => when(entry.revoked_at_ms), "short"]], "No revocations.");
  return [heading("Revocations", "Certificates and JWTs that are no longer accepted."), rows];
}
