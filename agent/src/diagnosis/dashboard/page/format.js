// Numbers as people read them.

/** @type {(value: number) => string} */
const rounded = value => String(Number(value.toPrecision(value < 10 ? 2 : 3)));

/** @type {(value: number, units: string[]) => string} */
function scaled(value, units) {
  let unit = 0;
  while (value >= 999.5 * 1000 ** unit && unit < units.length - 1) unit++;
  return rounded(value / 1000 ** unit) + units[unit];
}

/** @type {(value: number) => string} */
export const count = value => scaled(value, ['', 'k', 'M', 'G', 'T']);

/** @type {(value: number) => string} */
export const bytes = value => scaled(Math.round(value), [' B', ' kB', ' MB', ' GB', ' TB', ' PB']);

/** @type {(microseconds: number) => string} */
export const roundTrip = microseconds => `${rounded(microseconds / 1000)} ms`;

/** @type {(share: number) => string} */
export const percent = share => `${rounded(100 * share)} %`;

/** @type {(number: number, noun: string) => string} */
export const plural = (number, noun) => `${number.toLocaleString('en')} ${noun}${number === 1 ? '' : 's'}`;

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/**
 * Turns a word of the API, such as `node_drained`, into one for people.
 * @type {(word: string) => string}
 */
export const label = word => word.charAt(0).toUpperCase() + word.slice(1).replaceAll('_', ' ');

/** Sorts `n2` before `n10`. */
export const byName = new Intl.Collator('en', { numeric: true }).compare;
