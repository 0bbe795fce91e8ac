// What a change would destroy or skip. The broker words it, as it does for the command.

import { h, notice } from "./elements.js";

const sentence = ({ text }) => `${text[0].toUpperCase()}${text.slice(1)}.`;

// Null if the change has no such effect.
export const effectList = (effects) => (effects.length ? h("div.stack", {}, effects.map((effect) => notice("warn", sentence(effect)))) : null);
