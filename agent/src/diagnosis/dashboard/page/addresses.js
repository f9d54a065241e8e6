// The floating IPs: who announces each, and why it last moved.

import { html } from './dom.js';
import { duration, label } from './format.js';
import { cell, heading, link, matches, state, table } from './widgets.js';

/** @type {(overview: import('./types.js').Overview, view: import('./types.js').View) => import('./dom.js').Child[]} */
export function addresses(overview, view) {
  const shown = overview.addresses.filter(it => matches(view, [it.name, ...it.ips, ...it.nodes]));
  if (!shown.length) return [];
  return [
    heading('Floating IPs'),
    table(['Name', 'Addresses', 'By', 'Announced by', 'Last move'], shown.map(({ name, ips, announce, nodes, move }) =>
      html('tr', {}, cell(name), cell(ips.join(', ')), cell(announce),
        nodes.length ? cell(nodes.flatMap((node, place) => [place ? ', ' : '', link(node)])) : cell(state('error', 'Nobody')),
        cell(move ? `${label(move.reason.replace('-', ' '))}, ${duration(move.seconds)} ago` : '–')))),
  ];
}
