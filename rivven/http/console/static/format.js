// Numbers, times and bytes as people read them.

export const UNKNOWN = "–";
export const DAY = 86_400_000;

export const count = (value) => value?.toLocaleString("en", { maximumFractionDigits: 1 }) ?? UNKNOWN;
export const percent = (part) => `${Math.round(part * 100)}%`;
export const usedPart = ({ total, free }) => (total > 0 ? 1 - free / total : 0);
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const titled = (name) => name[0].toUpperCase() + name.slice(1).replaceAll("_", " ");
export const words = (text) => text.split(/[\s,]+/).filter(Boolean);
export const lines = (text) => text.split("\n").map((line) => line.trim()).filter(Boolean);

export function size(bytes) {
  if (bytes == null) return UNKNOWN;
  const power = Math.min(5, Math.floor(Math.log2(bytes || 1) / 10));
  return `${count(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function duration(ms, round = (value) => Math.round(value * 10) / 10) {
  const units = [[DAY, "day"], [3_600_000, "hour"], [60_000, "minute"]];
  const [length, unit] = units.find(([length]) => ms >= length) ?? [1000, "second"];
  return counted(round(ms / length), unit);
}

export function relative(ms) {
  const ahead = ms - Date.now();
  if (ahead < 0 && ahead > -5000) return "just now";
  return ahead < 0 ? `${duration(-ahead, Math.round)} ago` : `in ${duration(ahead, Math.round)}`;
}

export const zoneName = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

// The browser's offset from UTC at that moment, in a form that the commands read.
export function zoneOffset(at) {
  const minutes = -Math.round(new Date(at).getTimezoneOffset());
  if (!minutes) return "UTC";
  const parts = [Math.floor(Math.abs(minutes) / 60), Math.abs(minutes) % 60];
  return (minutes < 0 ? "-" : "+") + parts.map((part) => String(part).padStart(2, "0")).join(":");
}

// The Swedish format is that of ISO 8601. Without its zone, a command would read the time as UTC.
export const time = (at) => (at == null || at < 0 ? UNKNOWN : `${new Date(at).toLocaleString("sv")} ${zoneOffset(at)}`);

export function retention(settings) {
  if (!settings) return UNKNOWN;
  const value = Object.fromEntries(settings.map(({ name, value }) => [name, value]));
  const [policy, ms, bytes] = [value["cleanup.policy"], +value["retention.ms"], +value["retention.bytes"]];
  const limits = policy.includes("delete") ? [ms >= 0 && duration(ms), bytes >= 0 && size(bytes)] : [];
  return [policy.includes("compact") && "compacted", ...limits].filter(Boolean).join(", ") || "forever";
}

export const messageCount = ({ start, end }) => (start == null || end == null ? UNKNOWN : count(end - start));
export const rate = (topic) => (topic.rate == null ? UNKNOWN : `${count(topic.rate)}/s`);
