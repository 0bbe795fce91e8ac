import { get, nullOn } from "../api.js";
import { badge, code, detail, figures, h, heading, link, notice, section, table, when } from "../elements.js";
import { count, size, UNKNOWN } from "../format.js";
import { list } from "../views.js";

function keyState(key) {
  if (key.state === "previous") return badge("at the previous provider", "warn");
  if (key.state !== "enabled") return badge(key.state, "bad");
  return key.current ? badge("current", "good") : key.retirable ? badge("unused here") : badge("still needed", "warn");
}

function topicState(topic) {
  if (topic.problem) return [badge("key unavailable", "bad"), detail(topic.problem)];
  if (topic.reencrypting) return badge("re-encrypting", "accent");
  if (!topic.encrypted) return badge("not encrypted", "warn");
  return topic.plain_bytes ? badge("partly encrypted", "warn") : badge("encrypted", "good");
}

export default async function keys() {
  const title = heading("Keys", "Each topic has its own keys, and a key at the provider wraps them.");
  const answer = await get("/v1/keys").catch(nullOn(501));
  if (!answer) return [title, h("p.empty", {}, "This broker does not encrypt what it stores. See ", code("storage.encryption"), ".")];
  const topics = list((part) => get("/v1/keys/topics", part), [
    ["Topic", ({ topic }) => link(topic, "topic", { name: topic })],
    ["State", topicState],
    ["Wrapped by", (topic) => code(topic.keks.join(", "))],
    ["Topic keys", (topic) => count(topic.topic_keys), "number"],
    ["Encrypted", (topic) => size(topic.bytes), "number"],
    ["Unencrypted", (topic) => size(topic.plain_bytes), "number"],
  ], "No topics.");
  return [
    title,
    figures({
      Provider: answer.provider,
      Encrypted: size(answer.keys.reduce((sum, key) => sum + key.bytes, 0)),
      "Under current keys": `${count(answer.newest_percent)}%`,
      Unencrypted: size(answer.plain_bytes),
    }),
    answer.running && notice("warn", `${answer.running.topic} is being shredded. ${answer.running.problem}`),
    table([
      ["Key", (key) => [key.name || "default", detail(code(key.key_id))]],
      ["State", keyState],
      ["Created", (key) => (key.created_at_ms == null ? UNKNOWN : when(key.created_at_ms))],
      ["Encrypts metadata", (key) => (key.wraps_metadata_key ? "yes" : "no")],
      ["Topics", (key) => count(key.topics), "number"],
      ["Encrypted", (key) => size(key.bytes), "number"],
    ], answer.keys, "No keys."),
    section("What they encrypt", topics),
  ];
}
