// The endpoints that the search finds. The other sections filter themselves.

import { html } from './dom.js';
import { plural } from './format.js';
import { cell, heading, link, matches, note, shortened, table } from './widgets.js';

/** More rows than these would make the browser slow. */
const MAX_ROWS = 500;

/** @type {(endpoints: import('./types.js').Endpoint[], view: import('./types.js').View) => import('./dom.js').Child[]} */
export function results(endpoints, view) {
  if (!view.query) return [];
  const found = endpoints.filter(it => matches(view, [`${it.network}/${it.name}`, it.node, it.mac, ...it.aliases, ...it.addresses]));
  /** @type {(endpoint: import('./types.js').Endpoint) => number} */
  const isExact = it => Number([it.name.toLowerCase(), ...it.addresses].includes(view.query));
  found.sort((one, other) => isExact(other) - isExact(one));
  const [shown, more] = shortened(view, 'endpoints', found.slice(0, MAX_ROWS), 8);
  const rows = shown.map(it => html('tr', {}, cell(link(it.name)), cell(link(it.network)), cell(link(it.node)),
    cell(it.addresses.join(', ')), cell(it.mac), html('td', { class: 'check' }, it.aliases.join(', '))));
  return [html('div', { class: 'card' },
    heading('Endpoints', `${plural(found.length, 'result')} for “${view.query}” · `, html('a', { href: '#' }, 'End the search')),
    rows.length ? table(['Endpoint', 'Network', 'Node', 'Addresses', 'MAC address', 'Other names'], rows) : note('None matches.'),
    more)];
}
