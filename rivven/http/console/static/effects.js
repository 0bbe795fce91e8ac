// What a change would destroy or skip. The broker words it, as it does for the command.

import { h, notice } from "./elements.js";
import { ask } from "./forms.js";

const sentence = ({ text }) => `${text[0].toUpperCase()}${text.slice(1)}.`;

// Null if the change has no such effect.
export const effectList = (effects) => (effects.length ? h("div.stack", {}, effects.map((effect) => notice("warn", sentence(effect)))) : null);

// Runs `action` at once if there are no effects, and otherwise after a question.
// The result is false if that was cancelled, which keeps the form behind it open.
export async function askIfEffects(effects, title, verb, action) {
  if (!effects.length) return action();
  return (await ask(title, effectList(effects), verb, action, "danger")) ?? false;
}
