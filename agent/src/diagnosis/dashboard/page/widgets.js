// The parts that several sections use.

import { html, svg } from './dom.js';

/** @typedef {import('./types.js').Level} Level */
/** @typedef {import('./dom.js').Child} Child */

const DISC = 'M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1z';

/** Each level has a shape of its own, so that nothing depends on colour: its outline and its mark. */
const ICONS = {
  ok: [DISC, 'M4.8 8.3 7 10.5l4.2-4.7'],
  warning: ['M8 1.2 15.4 14.5H.6z', 'M8 6v4m0 2.3v.1'],
  error: ['M3 1.5h10L14.5 3v10L13 14.5H3L1.5 13V3z', 'm5.3 5.3 5.4 5.4m0-5.4-5.4 5.4'],
  idle: [DISC, 'M6.3 5.5v5m3.4-5v5'],
  unknown: [DISC, 'M6 6.2a2 2 0 1 1 3 1.7c-.7.4-1 .7-1 1.4m0 2.4v.1'],
};

/** @type {(level: Level) => Element} */
export function icon(level) {
  const [outline, mark] = ICONS[level];
  return svg('svg', { class: `icon ${level}`, viewBox: '0 0 16 16', role: 'img', 'aria-label': level },
    svg('path', { d: outline }), svg('path', { d: mark, class: 'mark' }));
}

/** @type {(level: Level, text: string) => Element} */
export const state = (level, text) => html('span', { class: `state ${level}` }, icon(level), text);

/**
 * A name that leads to the search for it.
 * @type {(name: string) => Element}
 */
export const link = name => html('a', { class: 'name', href: `#${encodeURIComponent(name)}` }, name);

/** @type {(title: string, ...notes: Child[]) => Element} */
export const heading = (title, ...notes) =>
  html('div', { class: 'heading' }, html('h2', {}, title), html('span', { class: 'muted' }, notes));

/** @type {(text: string) => Element} */
export const note = text => html('p', { class: 'muted note' }, text);

/**
 * A title that begins with `#` stands for a column of numbers.
 * @type {(titles: string[], rows: Child[]) => Element}
 */
export function table(titles, rows) {
  const head = titles.map(title => html('th', title.startsWith('#') ? { class: 'number' } : {}, title.replace('#', '')));
  return html('div', { class: 'scroll' }, html('table', {}, html('thead', {}, html('tr', {}, head)), html('tbody', {}, rows)));
}

/** @type {(...children: (Child | Child[])[]) => Element} */
export const cell = (...children) => html('td', {}, ...children);

/** @type {(text: string) => Element} */
export const number = text => html('td', { class: 'number' }, text);

/**
 * Returns the start of a long list, and the button that shows all of it.
 * @template T
 * @param {import('./types.js').View} view
 * @param {string} key The list's name in the view.
 * @param {T[]} items
 * @param {number} limit
 * @returns {[T[], Child]}
 */
export function shortened(view, key, items, limit) {
  if (items.length <= limit) return [items, null];
  const isWhole = view.expanded.has(key);
  const button = html('button', { 'data-expand': key }, isWhole ? 'Show fewer' : `Show ${items.length - limit} more`);
  return [isWhole ? items : items.slice(0, limit), button];
}

/**
 * Whether the search finds one of the texts.
 * @type {(view: import('./types.js').View, texts: string[]) => boolean}
 */
export const matches = (view, texts) => texts.some(text => text.toLowerCase().includes(view.query));
